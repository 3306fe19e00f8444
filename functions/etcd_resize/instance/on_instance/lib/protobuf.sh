# Read and write protobuf messages (https://protobuf.dev/programming-guides/encoding/), and compute their checksums.
#
# A shell variable cannot hold binary data, so BYTES stands for decimal numbers that are separated by white space.
# shellcheck disable=SC2086 # Such lists are split into words on purpose.

BYTE_BITS=8
BYTE_MASK=255
VARINT_BITS=7
VARINT_CONTINUES=128
WIRE_TYPE_BITS=3
WIRE_TYPE_VARINT=0
WIRE_TYPE_BYTES=2
CRC32C_POLYNOMIAL=$((0x82F63B78))
CRC32_MASK=$((0xFFFFFFFF))

# Print the bytes of a file, or of a part of it. Usage: read_byte_list FILE [POSITION SIZE]
read_byte_list() {
    od -An -v -tu1 "-j${2:-0}" ${3:+"-N$3"} "$1"
}

# Overwrite a part of a file, which is created if necessary. Usage: write_byte_list FILE POSITION BYTES
write_byte_list() {
    printf '%b' "$(printf '\\0%03o' $3)" | dd "of=$1" bs=1 "seek=$2" conv=notrunc status=none
}

count_bytes() {
    set -- $1
    echo $#
}

# Print the bytes of a number in the given order, where 0 is the lowest byte. Usage: encode_integer NUMBER ORDER
encode_integer() {
    local place
    for place in $2; do
        echo $(($1 >> place * BYTE_BITS & BYTE_MASK))
    done
}

encode_varint() {
    local rest="$1"
    while [ "$rest" -ge "$VARINT_CONTINUES" ]; do
        echo $((rest % VARINT_CONTINUES + VARINT_CONTINUES))
        rest=$((rest >> VARINT_BITS))
    done
    echo "$rest"
}

# Print a field that holds a number. Usage: encode_number_field FIELD NUMBER
encode_number_field() {
    echo $(($1 << WIRE_TYPE_BITS | WIRE_TYPE_VARINT)) "$(encode_varint "$2")"
}

# Print a field that holds bytes or another message. Usage: encode_bytes_field FIELD BYTES
encode_bytes_field() {
    echo $(($1 << WIRE_TYPE_BITS | WIRE_TYPE_BYTES)) "$(encode_varint "$(count_bytes "$2")")" $2
}

# Print the number or the bytes in a field, and fail if there is no such field. Usage: decode_field FIELD BYTES
#
# The message must consist of numbers, followed by at most one field of bytes.
decode_field() {
    local wanted="$1" tag number bits byte
    set -- $2
    while [ $# -gt 0 ]; do
        tag=$1 number=0 bits=0 byte=$VARINT_CONTINUES
        shift
        while [ "$byte" -ge "$VARINT_CONTINUES" ]; do
            [ $# -gt 0 ] || return
            byte=$1
            shift
            number=$((number | (byte % VARINT_CONTINUES) << bits))
            bits=$((bits + VARINT_BITS))
        done
        if [ $((tag % (1 << WIRE_TYPE_BITS))) != "$WIRE_TYPE_VARINT" ]; then
            [ "$tag" = $((wanted << WIRE_TYPE_BITS | WIRE_TYPE_BYTES)) ] && [ $# = "$number" ] && echo "$*"
            return
        elif [ $((tag >> WIRE_TYPE_BITS)) = "$wanted" ]; then
            echo "$number"
            return
        fi
    done
    return 1
}

# Print the CRC-32C checksum after further bytes. The checksum of nothing is 0. Usage: update_checksum CHECKSUM BYTES
update_checksum() {
    local crc=$(($1 ^ CRC32_MASK)) byte bit
    for byte in $2; do
        crc=$((crc ^ byte)) bit=0
        while [ $((bit += 1)) -le "$BYTE_BITS" ]; do
            crc=$(((crc >> 1) ^ (crc & 1) * CRC32C_POLYNOMIAL))
        done
    done
    echo $((crc ^ CRC32_MASK))
}
