# Find and correct files that etcd's user cannot open. A tool that root runs on the data leaves such files behind.

# Print the member's files that have the wrong owner or mode. An etcd whose unit runs as root has none.
list_inaccessible_files() {
    local user
    user=$(get_unit_property User)
    [ -n "$user" ] && [ "$user" != root ] || return 0
    set -- ! -type l '(' ! -user "$user" -o ! -perm -600 -o -type d ! -perm -700 ')'
    # The data directory may be a volume that also holds the files of other programs.
    find "$DATA" "$KEY_FILE" -maxdepth 0 "$@"
    find "$DATA/member" "$@"
} 2>/dev/null

# Give the member's files back to etcd's user, if any of them is inaccessible.
#
# That user controls the names below the data directory, so they are not parsed, and links are not followed.
repair_permissions() {
    local user path
    [ -n "$(list_inaccessible_files)" ] && user=$(get_unit_property User) || return 0
    echo "giving the member's files back to the user $user"
    [ -L "$DATA" ] || { chown -h "$user" "$DATA" && chmod u+rwx "$DATA"; }
    for path in "$DATA/member" "$KEY_FILE"; do
        if [ -e "$path" ] && [ ! -L "$path" ]; then
            chown -hR "$user" "$path" && chmod -R u+rwX "$path"
        fi
    done
}
