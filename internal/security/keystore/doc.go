// Package keystore reads private keys and certificates from JKS, PKCS12 and PEM files.
//
//	format   begins with                  protected by
//	JKS      FEEDFEED, version 1 or 2     SHA-1 over password and file; each key by a stream of SHA-1
//	PKCS12   a DER sequence               a MAC (RFC 7292 4) or nothing; contents by PBES2 (RFC 8018) or its own PBE
//	PEM      text                         nothing; a key by PBES2, if at all
//
// The format is detected from the content, because since Java 9 keytool writes PKCS12 whatever the file's name.
//
// The package is pure: it takes bytes and a password, and returns keys and certificates. Files may be untrusted, so the
// memory and time that a file can demand are bounded.
package keystore
