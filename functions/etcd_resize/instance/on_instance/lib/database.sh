# Read the revision from etcd's database file. etcdutl would read the whole file for it, and needs etcd to be stopped.
#
# The file is a bolt B+tree (https://github.com/etcd-io/bbolt/blob/main/internal/common/page.go). The keys of its
# bucket "key" begin with their revision, so the last key has the current one. Positions and sizes are in bytes.

BOLT_MAGIC=3977042669
# A page has a header, which is followed by its elements.
PAGE_FLAGS_OFFSET=8
PAGE_COUNT_OFFSET=10
PAGE_HEADER_SIZE=16
BRANCH_PAGE_FLAG=1
# The first two pages are meta pages. The one with the higher transaction ID is current.
META_MAGIC_OFFSET=16
META_PAGE_SIZE_OFFSET=24
META_ROOT_PAGE_OFFSET=32
META_TRANSACTION_OFFSET=64
ELEMENT_SIZE=16
BRANCH_CHILD_PAGE_OFFSET=8
LEAF_KEY_POSITION_OFFSET=4
LEAF_KEY_SIZE_OFFSET=8
# The value of a bucket begins with its root page. If that is 0, the page itself follows the header.
BUCKET_HEADER_SIZE=16
KEY_BUCKET_NAME_HEX=6b6579
KEY_BUCKET_NAME_SIZE=3
REVISION_SIZE=8
EMPTY_DATABASE_REVISION=1
# The pages of a damaged file could form a cycle.
MAX_TREE_DEPTH=20

# Print bytes of the database in a format of od. Usage: read_bytes FORMAT POSITION SIZE
read_bytes() {
    od -An -v "-t$1" "-j$2" "-N$3" "$DATABASE_FILE" | tr -d ' '
}
read_uint16() { read_bytes u2 "$1" 2; }
read_uint32() { read_bytes u4 "$1" 4; }
read_uint64() { read_bytes u8 "$1" 8; }

# Print the position of the page whose number is stored at the given position.
follow_page_pointer() {
    echo $(($(read_uint64 "$1") * page_size))
}

is_branch_page() {
    [ "$(read_uint16 $(($1 + PAGE_FLAGS_OFFSET)))" = "$BRANCH_PAGE_FLAG" ]
}

# Print the positions of a page's elements.
list_elements() {
    local first=$(($1 + PAGE_HEADER_SIZE)) count
    count=$(read_uint16 $(($1 + PAGE_COUNT_OFFSET)))
    seq "$first" "$ELEMENT_SIZE" $((first + (count - 1) * ELEMENT_SIZE))
}

# Print the position of the key of a leaf element.
locate_key() {
    echo $(($1 + $(read_uint32 $(($1 + LEAF_KEY_POSITION_OFFSET)))))
}

is_key_bucket() {
    [ "$(read_uint32 $(($1 + LEAF_KEY_SIZE_OFFSET)))" = "$KEY_BUCKET_NAME_SIZE" ] &&
        [ "$(read_bytes x1 "$(locate_key "$1")" "$KEY_BUCKET_NAME_SIZE")" = "$KEY_BUCKET_NAME_HEX" ]
}

# Print the position of the root page of the bucket "key". Usage: find_key_bucket PAGE DEPTH
find_key_bucket() {
    local element bucket
    [ "$2" -lt "$MAX_TREE_DEPTH" ] || return
    for element in $(list_elements "$1"); do
        if is_branch_page "$1"; then
            find_key_bucket "$(follow_page_pointer $((element + BRANCH_CHILD_PAGE_OFFSET)))" $(($2 + 1))
        elif is_key_bucket "$element"; then
            bucket=$(($(locate_key "$element") + KEY_BUCKET_NAME_SIZE))
            if [ "$(read_uint64 "$bucket")" = 0 ]; then
                echo $((bucket + BUCKET_HEADER_SIZE))
            else
                follow_page_pointer "$bucket"
            fi
        fi
    done
}

# Print the revision of the last key. With a damaged file, this fails or prints nothing.
find_last_revision() {
    local meta=0 page element depth=0
    [ "$(read_uint32 "$META_MAGIC_OFFSET")" = "$BOLT_MAGIC" ] || return
    page_size=$(read_uint32 "$META_PAGE_SIZE_OFFSET")
    [ "$(read_uint64 "$META_TRANSACTION_OFFSET")" -gt "$(read_uint64 $((page_size + META_TRANSACTION_OFFSET)))" ] ||
        meta=$page_size
    page=$(find_key_bucket "$(follow_page_pointer $((meta + META_ROOT_PAGE_OFFSET)))" 0)
    [ -n "$page" ] || return
    while is_branch_page "$page"; do
        [ $((depth += 1)) -lt "$MAX_TREE_DEPTH" ] || return
        element=$(list_elements "$page" | tail -n 1)
        page=$(follow_page_pointer $((element + BRANCH_CHILD_PAGE_OFFSET)))
    done
    element=$(list_elements "$page" | tail -n 1)
    if [ -z "$element" ]; then
        echo "$EMPTY_DATABASE_REVISION"
    else
        echo $((0x$(read_bytes x1 "$(locate_key "$element")" "$REVISION_SIZE")))
    fi
}

# Print the revision of the database, or 0 if there is no readable one.
read_database_revision() {
    local revision
    revision=$(find_last_revision 2>/dev/null)
    is_number "$revision" || revision=0
    echo "$revision"
}
