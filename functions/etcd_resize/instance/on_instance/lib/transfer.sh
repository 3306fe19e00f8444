# Upload and download with presigned URLs. An image has curl, or else Python, which cloud-init needs.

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
upload_stream() {
    if command -v curl >/dev/null; then
        timeout "${3:-0}" curl -fsS --globoff \
            --connect-timeout "$STALL_TIMEOUT_SECONDS" --speed-time "$STALL_TIMEOUT_SECONDS" \
            -H "Content-Length: $2" -H Transfer-Encoding: -T - "$1"
    else
        timeout "${3:-0}" python3 -c 'import sys, urllib.request
url, length, timeout = sys.argv[1:]
headers = {"Content-Length": length, "Content-Type": "application/octet-stream"}
request = urllib.request.Request(url, sys.stdin.buffer, headers, method="PUT")
urllib.request.urlopen(request, timeout=int(timeout))' "$1" "$2" "$STALL_TIMEOUT_SECONDS"
    fi
}

# Download a URL into a file. Usage: download_file URL FILE
download_file() {
    if command -v curl >/dev/null; then
        curl -fsS --globoff \
            --connect-timeout "$STALL_TIMEOUT_SECONDS" --speed-time "$STALL_TIMEOUT_SECONDS" -o "$2" "$1"
    elif command -v wget >/dev/null; then
        wget -nv -t 1 -T "$STALL_TIMEOUT_SECONDS" -O "$2" "$1"
    else
        python3 -c 'import shutil, sys, urllib.request
url, path, timeout = sys.argv[1:]
with urllib.request.urlopen(url, timeout=int(timeout)) as response, open(path, "wb") as file:
    shutil.copyfileobj(response, file)' "$1" "$2" "$STALL_TIMEOUT_SECONDS"
    fi
}
