# Validate and install the member's certificate, the revocation list, and the trusted CAs.

# Print the PEM blocks with a label. Usage: extract_pem_blocks LABEL FILE
extract_pem_blocks() {
    sed -n "/^-----BEGIN $1-----/,/^-----END $1-----/p" "$2"
}

# Return whether one of the CAs in a bundle has issued a certificate. Usage: is_issued_by BUNDLE CERTIFICATE
#
# The certificate is verified as of its last second, so that neither the clock nor its expiry matters.
is_issued_by() {
    local expiry option result
    expiry=$(openssl x509 -in "$2" -noout -enddate 2>/dev/null) || return
    expiry=$(date -u -d "${expiry#*=}" +%s) || return
    # Like etcd, -partial_chain trusts an intermediate CA without its root. OpenSSL 1.0.1 does not have that option.
    for option in '' -partial_chain; do
        # SSL_CERT_DIR excludes the CAs of the operating system. OpenSSL 1.0 succeeds after some errors, but prints them.
        result=$(SSL_CERT_DIR=/nonexistent openssl verify ${option:+"$option"} -attime $((expiry - 1)) -CAfile "$1" "$2" 2>/dev/null)
        [ "$result" != "$2: OK" ] || return 0
    done
    return 1
}

has_member_key() {
    [ "$(openssl x509 -in "$1" -noout -pubkey)" = "$(openssl pkey -in "$KEY_FILE" -pubout)" ]
}

# Print the number of a revocation list in decimal. OpenSSL prints it in hexadecimal, with or without a prefix.
get_crl_number() {
    local hexadecimal
    hexadecimal=$(openssl crl -inform DER -in "$1" -noout -crlnumber) || return
    hexadecimal=${hexadecimal##*[=x]}
    echo $((0x0${hexadecimal%%<*}))
}

# Extract the certificates of a command into its directory, and refuse the command if etcd could not use them.
stage_certificates() {
    local dir="$1" installed_number new_number
    extract_pem_blocks CERTIFICATE "$dir/command" >"$dir/$CERTIFICATE_FILE"
    if ! is_issued_by "$CA_FILE" "$dir/$CERTIFICATE_FILE" || ! has_member_key "$dir/$CERTIFICATE_FILE"; then
        refuse "the certificate is not for this instance"
    fi

    # From 3.6 on, etcd reads the list only in the format DER.
    extract_pem_blocks 'X509 CRL' "$dir/command" |
        openssl crl -CAfile "$CA_FILE" -outform DER -out "$dir/$CRL_FILE" 2>&1 | grep -qx 'verify OK' ||
        refuse "the command has no revocation list of the cluster's authority"
    # Two functions may send their lists at the same time, and the newer list must win.
    if [ -s "$CRL_FILE" ] && installed_number=$(get_crl_number "$CRL_FILE"); then
        new_number=$(get_crl_number "$dir/$CRL_FILE") || refuse "the number of the revocation list cannot be read"
        [ "$new_number" -ge "$installed_number" ] || rm "$dir/$CRL_FILE"
    fi

    if grep -q '^-----BEGIN AUTHORITY-----' "$dir/command"; then
        extract_pem_blocks AUTHORITY "$dir/command" | sed 's/ AUTHORITY-----$/ CERTIFICATE-----/' >"$dir/$CA_FILE"
        is_issued_by "$dir/$CA_FILE" "$dir/$CERTIFICATE_FILE" ||
            refuse "none of the new certificate authorities has issued the member's certificate"
    fi
}

# Install the files that stage_certificates has extracted. An unchanged file is not written again.
#
# The caller must sync the agent's directory afterwards.
install_certificates() {
    local dir="$1" name
    for name in "$CA_FILE" "$CERTIFICATE_FILE" "$CRL_FILE"; do
        if [ -e "$dir/$name" ] && ! cmp -s "$dir/$name" "$name"; then
            replace_file "$dir/$name" "$name" || refuse "the disk is full or read-only"
        fi
    done
}
