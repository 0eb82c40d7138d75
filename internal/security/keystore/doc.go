// Package keystore reads the files in which programs keep private keys and
// certificates: those of Java (JKS), PKCS12 and PEM.
//
//	format   begins with                  protected by
//	JKS      FEEDFEED, version 1 or 2     SHA-1 over password and file; each key by a stream of SHA-1
//	PKCS12   a DER sequence               a MAC (RFC 7292 4) or nothing; contents by PBES2 (RFC 8018) or its own PBE
//	PEM      text                         nothing; a key by PBES2, if at all
//
// keytool writes PKCS12 since Java 9, whatever the file is called; so the bytes say
// what it is.
//
// The package is pure: bytes and a password in, keys and certificates out. Files may
// come from anybody: what they ask for, in memory and in time, is bounded.
package keystore
