#!/usr/bin/env bash
# Makes the stores in this directory anew, with keytool of Java 17 and openssl 3.0.
# All are for localhost, with the password "changeit" if their names say nothing else;
# certificates end in a century. leaf.pem, signed by ca.pem, is in most of them.
set -euo pipefail
cd "$(dirname "$0")"
rm -f ./*.pem ./*.jks ./*.p12 ./*.jceks
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
pass=changeit days=36500

# Begun long ago: a machine whose clock is behind runs the tests, too.
generate() { keytool -genkeypair -keyalg EC -groupname secp256r1 -startdate 2020/01/01 -validity $days -keystore "$tmp/ks" -storepass $pass "$@"; }
export_cert() { keytool -exportcert -rfc -alias "$1" -keystore "$tmp/ks" -storepass $pass | tr -d '\r' > "$1.pem"; }
generate -alias ca -dname CN=authority -ext bc:critical=ca:true
generate -alias leaf -dname CN=localhost -ext san=dns:localhost,ip:127.0.0.1 -signer ca
export_cert ca
export_cert leaf
keytool -importkeystore -srckeystore "$tmp/ks" -srcstorepass $pass -srcalias leaf -destkeystore "$tmp/leaf" -deststorepass $pass
openssl pkcs12 -in "$tmp/leaf" -passin pass:$pass -nocerts -noenc | openssl pkey -out "$tmp/key"

# PEM: a key in each of its forms, with its chain.
pem() { cat "$tmp/k" leaf.pem ca.pem > "$1"; }
cp "$tmp/key" "$tmp/k" && pem pkcs8.pem
openssl ec -in "$tmp/key" -out "$tmp/k" && pem sec1.pem
openssl ec -in "$tmp/key" -out "$tmp/k" -aes128 -passout pass:$pass && pem old_encrypted.pem
for prf in SHA1 SHA256 SHA512; do
  openssl pkcs8 -topk8 -in "$tmp/key" -out "$tmp/k" -v2 aes-256-cbc -v2prf hmacWith$prf -passout pass:$pass && pem encrypted_$prf.pem
done
openssl req -x509 -newkey rsa:2048 -nodes -keyout "$tmp/rsa" -out "$tmp/rsa.pem" -subj /CN=localhost -days $days
openssl rsa -in "$tmp/rsa" -traditional -out "$tmp/rsa1"
cat "$tmp/rsa1" "$tmp/rsa.pem" > pkcs1.pem

# PKCS12 by openssl. -legacy is what 1.1 writes by itself.
p12() { local out=$1; shift; openssl pkcs12 -export -inkey "$tmp/key" -in leaf.pem -certfile ca.pem -name server -out "$out" "$@"; }
p12 openssl3.p12 -passout pass:$pass
p12 openssl1.p12 -passout pass:$pass -legacy
p12 openssl_aes128_sha1.p12 -passout pass:$pass -keypbe AES-128-CBC -certpbe AES-192-CBC -macalg sha1
p12 openssl_sha512.p12 -passout pass:$pass -macalg sha512
p12 no_mac.p12 -passout pass:$pass -nomac
p12 plain.p12 -passout pass: -nomac -keypbe NONE -certpbe NONE
p12 empty_password.p12 -passout pass:
p12 empty_password_old.p12 -passout pass: -legacy
p12 greek_password.p12 -passout pass:κωδικός
openssl pkcs12 -export -nokeys -in ca.pem -out openssl_trust.p12 -passout pass:$pass

# Stores of Java.
copy() { keytool -importkeystore -noprompt -srckeystore openssl3.p12 -srcstorepass $pass -deststorepass $pass "$@"; }
trust() { keytool -importcert -noprompt -alias authority -file ca.pem -storepass $pass "$@"; }
copy -destkeystore java.p12 -deststoretype PKCS12
copy -destkeystore java8.p12 -deststoretype PKCS12 -J-Dkeystore.pkcs12.legacy
copy -destkeystore java.jks -deststoretype JKS
copy -destkeystore java.jceks -deststoretype JCEKS
trust -keystore java_trust.p12 -storetype PKCS12
trust -keystore java8_trust.p12 -storetype PKCS12 -J-Dkeystore.pkcs12.legacy
trust -keystore java_trust.jks -storetype JKS
# Two keys, the second one RSA, and a trusted certificate.
for type in JKS PKCS12; do
  out=java_all.$([ $type = JKS ] && echo jks || echo p12)
  copy -destkeystore "$out" -deststoretype $type
  keytool -genkeypair -alias second -keyalg RSA -keysize 2048 -dname CN=localhost -validity $days -keystore "$out" -storepass $pass -keypass $pass
  trust -keystore "$out"
done
# A key with a password of its own.
copy -destkeystore key_password.jks -deststoretype JKS -alias server -destalias server -destkeypass another -srckeypass $pass
chmod 644 ./*.p12
