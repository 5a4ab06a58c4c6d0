#!/bin/sh
# Creates the files in this folder with OpenSSL 3.0. The keys are for tests only.
#
# Each NAME.crt has a client certificate, its intermediate if there is one, and its root.
set -eu
output=$(cd "$(dirname "$0")" && pwd)
scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT
cd "$scratch"

CA='basicConstraints=critical,CA:TRUE'
LEAF='basicConstraints=CA:FALSE'
EC='ec -pkeyopt ec_paramgen_curve:P-256'

# issue NAME ISSUER EXTENSIONS [KEY [DIGEST]]. Without extensions, the certificate has version 1.
issue() {
    printf '[req]\ndistinguished_name=name\nstring_mask=%s\n[name]\n' "${mask:-utf8only}" >config
    # shellcheck disable=SC2086
    openssl req -new -utf8 -config config -newkey ${4:-$EC} -nodes -keyout "$1.key" \
        -subj "/O=org/CN=${name:-$1}" -out request
    signer="-CA $2.crt -CAkey $2.key"
    if [ "$1" = "$2" ]; then signer="-signkey $1.key"; fi
    printf '%b\n' "$3" >extensions
    # shellcheck disable=SC2086
    openssl x509 -req -in request -days 36500 "-${5:-sha256}" ${3:+-extfile extensions} $signer \
        -out "$1.crt"
}

# direct FILE ROOT_EXTENSIONS LEAF_EXTENSIONS [ROOT_KEY [LEAF_KEY [DIGEST]]]
direct() {
    issue root root "$CA\n$2" "${4:-}"
    issue leaf root "$3" "${5:-}" "${6:-}"
    cat leaf.crt root.crt >"$output/$1.crt"
}

# indirect FILE INTERMEDIATE_EXTENSIONS
indirect() {
    issue root root "$CA"
    issue intermediate root "$CA\n$2"
    issue leaf intermediate "$LEAF"
    cat leaf.crt intermediate.crt root.crt >"$output/$1.crt"
}

direct any-usage '' extendedKeyUsage=anyExtendedKeyUsage
direct server-usage '' extendedKeyUsage=serverAuth
indirect any-usage-intermediate extendedKeyUsage=anyExtendedKeyUsage
indirect server-usage-intermediate extendedKeyUsage=serverAuth
indirect policy-constraints policyConstraints=critical,requireExplicitPolicy:5
indirect inhibit-any-policy inhibitAnyPolicy=critical,1
direct critical-policy '' certificatePolicies=critical,2.999.1
direct directory-constraint 'nameConstraints=permitted;dirName:dir\n[dir]\nO=org' "$LEAF"
uris='nameConstraints=critical,permitted;URI:example.com,permitted;DNS:example.com'
direct uri-constraint "$uris" subjectAltName=URI:spiffe://example.com/app
direct uri-constraint-unused "$uris" subjectAltName=DNS:example.com
direct dns-constraint-violated "$uris" subjectAltName=DNS:example.org
direct email-constraint 'nameConstraints=critical,permitted;email:example.com' \
    subjectAltName=email:app@example.com
direct ca-as-leaf '' "$CA"
direct sha-1 '' "$LEAF" '' '' sha1
direct p-224-root '' "$LEAF" 'ec -pkeyopt ec_paramgen_curve:P-224'
direct rsa-1024-root '' "$LEAF" rsa:1024
direct version-1 '' ''
cp leaf.key "$output/version-1.key"
direct rsa-1024 '' "$LEAF" '' rsa:1024
cp leaf.key "$output/rsa-1024.key"
direct rsa-2048 '' "$LEAF" '' rsa:2048
cp leaf.key "$output/rsa-2048.key"

openssl rsa -in leaf.key -traditional -out "$output/rsa-2048-pkcs1.key"
openssl rsa -in leaf.key -pubout -out "$output/rsa-2048.pub"
openssl rsa -in leaf.key -RSAPublicKey_out -out "$output/rsa-2048-pkcs1.pub"
openssl pkcs8 -topk8 -in "$output/version-1.key" -passout pass:test -out "$output/encrypted.key"
openssl ec -in "$output/version-1.key" -aes128 -passout pass:test -out "$output/encrypted-sec1.key"
openssl crl2pkcs7 -nocrl -certfile root.crt -out "$output/pkcs7.pem"
openssl x509 -in root.crt -addreject clientAuth -out "$output/trust-settings.pem"

name=zoë_1
mask=nombstr
issue leaf leaf "$LEAF"
cp leaf.crt "$output/t61-name.pem"
mask=MASK:0x800
issue leaf leaf "$LEAF"
cp leaf.crt "$output/bmp-name.pem"
