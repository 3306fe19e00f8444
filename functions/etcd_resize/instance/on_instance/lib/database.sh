# Read single values from etcd's database file. etcdutl would read the whole file for them, and needs etcd to be stopped.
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
# The value of a bucket begins with its root page. If that is 0, the page itself follows the header.
BUCKET_HEADER_SIZE=16
EMPTY_DATABASE_REVISION=1
# The pages of a damaged file could form a cycle.
MAX_TREE_DEPTH=20
# The trees that are searched have about a dozen elements.
MAX_SEARCHED_ELEMENTS=100

# Print bytes of the database in a format of od. Usage: read_bytes FORMAT POSITION SIZE
read_bytes() {
    od -An -v "-t$1" "-j$2" "-N$3" "$DATABASE_FILE" | tr -d ' \n'
}
read_uint16() { read_bytes u2 "$1" 2; }
read_uint32() { read_bytes u4 "$1" 4; }
read_uint64() { read_bytes u8 "$1" 8; }
read_big_endian_uint64() { echo $((0x$(read_bytes x1 "$1" 8))); }

# Print the position of the page whose number is stored at the given position.
follow_page_pointer() {
    echo $(($(read_uint64 "$1") * page_size))
}

is_branch_page() {
    [ "$(read_uint16 $(($1 + PAGE_FLAGS_OFFSET)))" = "$BRANCH_PAGE_FLAG" ]
}

count_elements() {
    read_uint16 $(($1 + PAGE_COUNT_OFFSET))
}

# Print the positions of a page's elements.
list_elements() {
    local first=$(($1 + PAGE_HEADER_SIZE)) count
    count=$(count_elements "$1")
    seq "$first" "$ELEMENT_SIZE" $((first + (count - 1) * ELEMENT_SIZE))
}

# Print the position of the key of a leaf element.
locate_key() {
    echo $(($1 + $(read_uint32 $(($1 + LEAF_KEY_POSITION_OFFSET)))))
}

# Print the position of the value of a key in a leaf page, or fail. Usage: search_leaf PAGE ELEMENT_COUNT KEY
#
# Each read starts processes while etcd is down, so all elements are read at once. An element has four numbers: its
# flags, the distance to its key, the size of the key, and the size of the value.
search_leaf() {
    local element=$(($1 + PAGE_HEADER_SIZE)) key="$3" key_position
    # shellcheck disable=SC2046 # The numbers are the arguments.
    set -- $(od -An -v -tu4 "-j$element" "-N$(($2 * ELEMENT_SIZE))" "$DATABASE_FILE")

    while [ $# -ge 4 ]; do
        key_position=$((element + $2))
        if [ "$3" = ${#key} ] && [ "$(read_bytes c "$key_position" ${#key})" = "$key" ]; then
            echo $((key_position + ${#key}))
            return
        fi
        element=$((element + ELEMENT_SIZE))
        shift 4
    done
    return 1
}

# Print the position of the value of a key in a small tree, or fail. Usage: search_tree PAGE KEY
search_tree() {
    local key="$2" page count element searched=0
    # The arguments are the pages that remain to be searched.
    set -- "$1"
    while [ $# -gt 0 ]; do
        page=$1
        shift
        count=$(count_elements "$page")
        is_number "$count" && [ $((searched += count)) -le "$MAX_SEARCHED_ELEMENTS" ] || return

        if is_branch_page "$page"; then
            for element in $(list_elements "$page"); do
                set -- "$@" "$(follow_page_pointer $((element + BRANCH_CHILD_PAGE_OFFSET)))"
            done
        elif search_leaf "$page" "$count" "$key"; then
            return
        fi
    done
    return 1
}

# Set page_size and root_page from the current meta page. Fail if the file is not a bolt database.
read_meta_page() {
    local meta=0
    [ "$(read_uint32 "$META_MAGIC_OFFSET")" = "$BOLT_MAGIC" ] || return
    page_size=$(read_uint32 "$META_PAGE_SIZE_OFFSET")
    [ "$(read_uint64 "$META_TRANSACTION_OFFSET")" -gt "$(read_uint64 $((page_size + META_TRANSACTION_OFFSET)))" ] ||
        meta=$page_size
    root_page=$(follow_page_pointer $((meta + META_ROOT_PAGE_OFFSET)))
}

# Print the position of the root page of the bucket with the given name, or fail.
locate_bucket() {
    local bucket
    bucket=$(search_tree "$root_page" "$1") || return
    if [ "$(read_uint64 "$bucket")" = 0 ]; then
        echo $((bucket + BUCKET_HEADER_SIZE))
    else
        follow_page_pointer "$bucket"
    fi
}

# Print the position of the value of a key in a small bucket, or fail. Usage: locate_value BUCKET KEY
locate_value() {
    local page
    read_meta_page && page=$(locate_bucket "$1") && search_tree "$page" "$2"
}

# Print the revision of the last key. With a damaged file, this fails or prints nothing.
find_last_revision() {
    local page element depth=0
    read_meta_page && page=$(locate_bucket key) || return
    while is_branch_page "$page"; do
        [ $((depth += 1)) -lt "$MAX_TREE_DEPTH" ] || return
        element=$(list_elements "$page" | tail -n 1)
        page=$(follow_page_pointer $((element + BRANCH_CHILD_PAGE_OFFSET)))
    done
    element=$(list_elements "$page" | tail -n 1)
    if [ -z "$element" ]; then
        echo "$EMPTY_DATABASE_REVISION"
    else
        read_big_endian_uint64 "$(locate_key "$element")"
    fi
}

# Print the revisions of the last finished and the last scheduled compaction, if the database has them.
list_compacted_revisions() {
    local page key position
    read_meta_page && page=$(locate_bucket meta) || return
    for key in finishedCompactRev scheduledCompactRev; do
        position=$(search_tree "$page" "$key") && read_big_endian_uint64 "$position"
    done
}

# Print the revision of the database, or 0 if there is no readable one.
#
# In older releases of etcd, a compaction removes the last change if that was a deletion. The compaction then has the
# only record of its revision.
read_database_revision() {
    local revision compacted
    revision=$(find_last_revision 2>/dev/null)
    if ! is_number "$revision"; then
        echo 0
        return
    fi

    for compacted in $(list_compacted_revisions 2>/dev/null); do
        if is_number "$compacted" && [ "$compacted" -gt "$revision" ]; then
            revision=$compacted
        fi
    done
    echo "$revision"
}
