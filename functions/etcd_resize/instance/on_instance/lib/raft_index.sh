# Raise the raft index of freshly restored data, so that etcd rejects the login tokens of the old cluster at once.
#
# A token ends with the raft index of its login, and etcd waits for that index before it checks the token. etcdutl
# resets the index to 1, and has no option to change that, so clients with an old token would hang.
#
# The edits leave the files as a follower has them after it has received a snapshot from its leader: the write-ahead
# log (WAL), a raft snapshot file and the database all name the same index. Each message is changed by appending a
# field, because the last occurrence of a protobuf field wins.
. ./lib/database.sh
. ./lib/protobuf.sh

# Each recovery raises the revision by a billion, so the index grows by more entries than a cluster can write.
INDEXES_PER_REVISION=1000
# The term and the index with which etcdutl starts a cluster of one member.
RESTORED_TERM=1
RESTORED_INDEX=1
FIRST_WAL_FILE=wal/0000000000000000-0000000000000000.wal
AUTHENTICATION_ENABLED=1

# Each record of the WAL is padded to a multiple of eight bytes. It follows a header of eight bytes, of which the
# first seven hold the record's length, and the last one the length of the padding.
FRAME_HEADER_SIZE=8
FRAME_ALIGNMENT=8
FRAME_LENGTH_ORDER="0 1 2 3 4 5 6"
FRAME_PADDING_FLAG=128
BIG_ENDIAN_ORDER="7 6 5 4 3 2 1 0"
HARD_STATE_RECORD=3
SNAPSHOT_RECORD=5

# These field numbers are from etcd's record.proto, snap.proto and raft.proto.
RECORD_TYPE_FIELD=1
RECORD_CHECKSUM_FIELD=2
RECORD_DATA_FIELD=3
SNAPSHOT_RECORD_INDEX_FIELD=1
HARD_STATE_COMMIT_FIELD=3
SNAPSHOT_FILE_CHECKSUM_FIELD=1
SNAPSHOT_FILE_DATA_FIELD=2
SNAPSHOT_METADATA_FIELD=2
METADATA_INDEX_FIELD=2

# Print the path of the raft snapshot file for an index. Usage: get_raft_snapshot_path MEMBER_DIR INDEX
get_raft_snapshot_path() {
    printf '%s/snap/%016x-%016x.snap\n' "$1" "$RESTORED_TERM" "$2"
}

# Print the length of the padding after a record of the given length.
get_padding_size() {
    echo $(((FRAME_ALIGNMENT - $1 % FRAME_ALIGNMENT) % FRAME_ALIGNMENT))
}

# Read a WAL file, and set wal_end, wal_checksum, hard_state and snapshot_record. Fail if it is not as expected.
read_wal() {
    local length record data
    wal_end=0 wal_checksum=0 hard_state="" snapshot_record=""
    # The file is preallocated with zeros, so a length of 0 marks its end.
    while length=$(od -An -tu4 "-j$wal_end" -N4 "$1" | tr -d ' ') && [ "${length:-0}" != 0 ]; do
        record=$(read_byte_list "$1" $((wal_end + FRAME_HEADER_SIZE)) "$length")
        data=$(decode_field "$RECORD_DATA_FIELD" "$record")
        wal_checksum=$(update_checksum "$wal_checksum" "$data")
        [ "$(decode_field "$RECORD_CHECKSUM_FIELD" "$record" || echo 0)" = "$wal_checksum" ] || return
        case $(decode_field "$RECORD_TYPE_FIELD" "$record") in
            "$HARD_STATE_RECORD") hard_state=$data ;;
            "$SNAPSHOT_RECORD") snapshot_record=$data ;;
        esac
        wal_end=$((wal_end + FRAME_HEADER_SIZE + length + $(get_padding_size "$length")))
    done
    [ -n "$hard_state" ] && [ "$(decode_field "$SNAPSHOT_RECORD_INDEX_FIELD" "$snapshot_record")" = "$RESTORED_INDEX" ]
}

# Append a record to a WAL file, and update wal_end and wal_checksum. Usage: append_wal_record FILE TYPE BYTES
append_wal_record() {
    local record length padding frame
    wal_checksum=$(update_checksum "$wal_checksum" "$3")
    record=$(
        encode_number_field "$RECORD_TYPE_FIELD" "$2"
        encode_number_field "$RECORD_CHECKSUM_FIELD" "$wal_checksum"
        encode_bytes_field "$RECORD_DATA_FIELD" "$3"
    )
    length=$(count_bytes "$record")
    padding=$(get_padding_size "$length")
    frame=$(
        encode_integer "$length" "$FRAME_LENGTH_ORDER"
        echo $((padding ? FRAME_PADDING_FLAG | padding : 0)) "$record"
        read_byte_list /dev/zero 0 "$padding"
    )
    write_byte_list "$1" "$wal_end" "$frame" && wal_end=$((wal_end + $(count_bytes "$frame")))
}

# Print a raft snapshot file with another index. Fail if it is not as expected. Usage: build_raft_snapshot FILE INDEX
build_raft_snapshot() {
    local content checksum data metadata
    content=$(read_byte_list "$1") &&
        checksum=$(decode_field "$SNAPSHOT_FILE_CHECKSUM_FIELD" "$content") &&
        data=$(decode_field "$SNAPSHOT_FILE_DATA_FIELD" "$content") &&
        [ "$(update_checksum 0 "$data")" = "$checksum" ] || return
    metadata=$(encode_bytes_field "$SNAPSHOT_METADATA_FIELD" "$(encode_number_field "$METADATA_INDEX_FIELD" "$2")")
    encode_number_field "$SNAPSHOT_FILE_CHECKSUM_FIELD" "$(update_checksum "$checksum" "$metadata")"
    encode_bytes_field "$SNAPSHOT_FILE_DATA_FIELD" "$data $metadata"
}

is_authentication_enabled() {
    local position
    position=$(locate_value auth authEnabled) && [ "$(read_bytes u1 "$position" 1)" = "$AUTHENTICATION_ENABLED" ]
}

# Raise the raft index in a directory that etcdutl has just written. Usage: raise_raft_index MEMBER_DIR
#
# Data without authentication, and files that are not as expected, stay unchanged. The function fails only if a write
# fails. The caller must then discard the directory, because its files disagree.
raise_raft_index() {
    local DATABASE_FILE="${1:?}/snap/db" wal="$1/$FIRST_WAL_FILE" index index_position raft_snapshot unexpected_file=""
    is_authentication_enabled || return 0
    index=$(($(read_database_revision) * INDEXES_PER_REVISION))
    if ! [ "$index" -gt "$RESTORED_INDEX" ] ||
        ! index_position=$(locate_value meta consistent_index) ||
        [ "$(read_big_endian_uint64 "$index_position")" != "$RESTORED_INDEX" ]; then
        unexpected_file=database
    elif ! raft_snapshot=$(build_raft_snapshot "$(get_raft_snapshot_path "$1" "$RESTORED_INDEX")" "$index"); then
        unexpected_file="raft snapshot"
    elif ! read_wal "$wal"; then
        unexpected_file="write-ahead log"
    fi
    if [ -n "$unexpected_file" ]; then
        echo "The raft index is not raised, because the $unexpected_file is not as expected. Restart clients that use a password."
        return 0
    fi

    snapshot_record="$snapshot_record $(encode_number_field "$SNAPSHOT_RECORD_INDEX_FIELD" "$index")"
    hard_state="$hard_state $(encode_number_field "$HARD_STATE_COMMIT_FIELD" "$index")"
    write_byte_list "$(get_raft_snapshot_path "$1" "$index")" 0 "$raft_snapshot" &&
        append_wal_record "$wal" "$SNAPSHOT_RECORD" "$snapshot_record" &&
        append_wal_record "$wal" "$HARD_STATE_RECORD" "$hard_state" &&
        write_byte_list "$DATABASE_FILE" "$index_position" "$(encode_integer "$index" "$BIG_ENDIAN_ORDER")"
}
