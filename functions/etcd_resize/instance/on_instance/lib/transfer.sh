# Upload and download with presigned URLs. An image has curl, or else Python, which cloud-init needs.
#
# Every user of the instance can read the arguments of a process, so each program gets its URL through a pipe. printf is
# built into the shell. A here-document would not do, because bash can store it in a temporary file.

STALL_TIMEOUT_SECONDS=30

# Refuse the command unless a URL begins with a prefix in the stack's bucket. Usage: require_bucket_url URL PREFIX
#
# Only the stack's functions can presign such a URL, so no command can send the data anywhere else.
require_bucket_url() {
    case ${1%%\?*} in
        */..* | *%2[eE]*) ;;
        "${2:-no prefix}"*) return 0 ;;
    esac
    refuse "the data is sent only to the stack's bucket"
}

# Upload the standard input. S3 requires its length. Usage: upload_stream URL BYTES [TIMEOUT_SECONDS]
#
# The program reads the data from its standard input, and the URL from file descriptor 3.
upload_stream() {
    if command -v curl >/dev/null; then
        printf 'url = %s\n' "$1" | timeout "${3:-0}" curl -fsS --globoff --config /dev/fd/3 \
            --connect-timeout "$STALL_TIMEOUT_SECONDS" --speed-time "$STALL_TIMEOUT_SECONDS" \
            -H "Content-Length: $2" -H Transfer-Encoding: -T - 3<&0 <&4
    else
        printf %s "$1" | timeout "${3:-0}" python3 -c 'import sys, urllib.request
length, timeout = sys.argv[1:]
headers = {"Content-Length": length, "Content-Type": "application/octet-stream"}
request = urllib.request.Request(open(3).read(), sys.stdin.buffer, headers, method="PUT")
urllib.request.urlopen(request, timeout=int(timeout))' "$2" "$STALL_TIMEOUT_SECONDS" 3<&0 <&4
    fi
} 4<&0

# Download a URL into a file. The output can contain the URL. Usage: download_file URL FILE
download_file() {
    if command -v curl >/dev/null; then
        printf 'url = %s\n' "$1" | curl -fsS --globoff --config - \
            --connect-timeout "$STALL_TIMEOUT_SECONDS" --speed-time "$STALL_TIMEOUT_SECONDS" -o "$2"
    elif command -v wget >/dev/null; then
        printf '%s\n' "$1" | wget -nv -t 1 -T "$STALL_TIMEOUT_SECONDS" -O "$2" -i -
    else
        printf %s "$1" | python3 -c 'import shutil, sys, urllib.request
path, timeout = sys.argv[1:]
with urllib.request.urlopen(sys.stdin.read(), timeout=int(timeout)) as response, open(path, "wb") as file:
    shutil.copyfileobj(response, file)' "$2" "$STALL_TIMEOUT_SECONDS"
    fi
}
