#!/bin/sh
# Upload etcd's database as a snapshot, in one part for each URL. Without URLs, only read its revision.
#
# The status reports "NAME REVISION PARTS", or "NAME REVISION 0 PROBLEM". After an upload in one part, it also has the
# line "sent-md5 MD5". That value is empty if the command has the line NO_MD5. Nothing is written to the disk.
. ./lib/common.sh
. ./lib/database.sh
. ./lib/transfer.sh

work_dir=$1
SHA256_BYTES=32

# Print the MD5 of the standard input. Consume the input even if the system forbids MD5, which is optional.
print_md5() {
    md5sum 2>/dev/null || cat >/dev/null
}

# Store the SHA-256 of the database, and the MD5 of the snapshot, which is the database followed by that SHA-256.
#
# One read feeds both digests, so an object with this MD5 ends with the right SHA-256. The upload reads the file again,
# so neither digest matches if the file changes meanwhile. The shell has no pipefail, so files record the successes.
hash_database() {
    if grep -qsx NO_MD5 "$work_dir/command"; then
        : >"$work_dir/md5"
        openssl dgst -sha256 -binary <"$DATABASE_FILE" >"$work_dir/sha256"
        return
    fi

    {
        { tee /dev/fd/3 <"$DATABASE_FILE" && touch "$work_dir/read"; } |
            openssl dgst -sha256 -binary >"$work_dir/sha256" && cat "$work_dir/sha256" && touch "$work_dir/hashed"
    } 3>&1 | print_md5 >"$work_dir/md5"
    [ -e "$work_dir/read" ] && [ -e "$work_dir/hashed" ]
}

# Upload the database followed by its SHA-256, which makes it a snapshot. The arguments are the URLs.
#
# The last line of the output is the number of parts, or the problem after a failure.
upload_parts() {
    local url remaining length parts=0
    hash_database || return
    remaining=$(($(wc -c <"$DATABASE_FILE") + SHA256_BYTES))
    for url; do
        length=$((remaining < part_bytes ? remaining : part_bytes))
        cat "$DATABASE_FILE" "$work_dir/sha256" 2>/dev/null |
            tail -c "+$((parts * part_bytes + 1))" 2>/dev/null |
            head -c "$length" |
            upload_stream "$url" "$length" || return
        parts=$((parts + 1))
        remaining=$((remaining - length))
        if [ "$remaining" = 0 ]; then
            echo "$parts"
            return
        fi
    done
    echo "the database is too large"
    return 1
}

set -f
# shellcheck disable=SC2046 # The words are the arguments.
set -- $(sed -nE '1s/^SEND=([[:alnum:]]+ [1-9][0-9]*( https:[!-~]+)*)$/\1/p' "$work_dir/command")
[ $# -ge 2 ] || refuse "the command does not say what to upload"
name=$1 part_bytes=$2
shift 2
for url; do
    require_bucket_url "$url" "$UPLOADS"
done
accept_and_continue
acquire_lock
revision=$(read_database_revision)
if [ $# = 0 ]; then
    result=0
elif output=$(upload_parts "$@" 2>&1); then
    result=${output##*"$NEWLINE"}
    [ "$result" != 1 ] || result="$result${NEWLINE}sent-md5 $(cut -c 1-32 "$work_dir/md5")"
else
    result="0 $(summarize_failure "$output")"
fi
printf '%s\n' "$name $revision $result" >"$UPLOAD_RESULT_FILE.new" && mv "$UPLOAD_RESULT_FILE.new" "$UPLOAD_RESULT_FILE"
