package keystore

import (
	"bytes"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

const testPassword = "changeit"

// stores lists files that real tools wrote; testdata/make.sh has the commands.
var stores = []struct{ file, password, want string }{
	{"pkcs8.pem", "", "key: localhost authority"},
	{"sec1.pem", "", "key: localhost authority"},
	{"pkcs1.pem", "not needed", "key: localhost"},
	{"ca.pem", "", "trusted: authority"},
	{"encrypted_SHA1.pem", testPassword, "key: localhost authority"},
	{"encrypted_SHA256.pem", testPassword, "key: localhost authority"},
	{"encrypted_SHA512.pem", testPassword, "key: localhost authority"},
	{"openssl3.p12", testPassword, "key: localhost authority"},
	{"openssl1.p12", testPassword, "key: localhost authority"},
	{"openssl_aes128_sha1.p12", testPassword, "key: localhost authority"},
	{"openssl_sha512.p12", testPassword, "key: localhost authority"},
	{"no_mac.p12", testPassword, "key: localhost authority"},
	{"plain.p12", "", "key: localhost authority"},
	{"empty_password.p12", "", "key: localhost authority"},
	{"empty_password_old.p12", "", "key: localhost authority"},
	{"greek_password.p12", "κωδικός", "key: localhost authority"},
	{"openssl_trust.p12", testPassword, "trusted: authority"},
	{"java.p12", testPassword, "key: localhost authority"},
	{"java8.p12", testPassword, "key: localhost authority"},
	{"java.jks", testPassword, "key: localhost authority"},
	{"java_trust.p12", testPassword, "trusted: authority"},
	{"java8_trust.p12", testPassword, "trusted: authority"},
	{"java_trust.jks", testPassword, "trusted: authority"},
	{"java_all.p12", testPassword, "key: localhost authority, key: localhost, trusted: authority"},
	{"java_all.jks", testPassword, "key: localhost, key: localhost authority, trusted: authority"}, // in Java's order of hashes
}

func load(t testing.TB, file string) []byte {
	data, err := os.ReadFile(filepath.Join("testdata", file))
	require.NoError(t, err)
	return data
}

// summary returns a short description of a store, and checks the invariants that Read guarantees.
func summary(t *testing.T, s *Store) string {
	var all []string
	for _, k := range s.Keys {
		require.NotEmpty(t, k.Chain)
		require.True(t, matchesCertificate(k.Private, k.Chain[0]))
		var text strings.Builder
		text.WriteString("key:")
		for _, c := range k.Chain {
			text.WriteString(" " + c.Subject.CommonName)
		}
		all = append(all, text.String())
	}
	for _, c := range s.Trusted {
		all = append(all, "trusted: "+c.Subject.CommonName)
	}
	return strings.Join(all, ", ")
}

func TestRead(t *testing.T) {
	leaf, _ := pem.Decode(load(t, "leaf.pem"))
	for _, c := range stores {
		t.Run(c.file, func(t *testing.T) {
			data := load(t, c.file)
			s, err := Read(data, c.password)
			require.NoError(t, err)
			require.Equal(t, c.want, summary(t, s))
			if strings.HasPrefix(c.want, "key: localhost authority") {
				require.Equal(t, leaf.Bytes, s.Keys[0].Chain[0].Raw)
			}
			kind, err := TypeOf(data)
			require.NoError(t, err)
			require.Equal(t, map[string]string{".pem": PEM, ".p12": PKCS12, ".jks": JKS}[filepath.Ext(c.file)], kind)
			if (kind == PEM && !strings.HasPrefix(c.file, "encrypted")) || c.file == "plain.p12" {
				return
			}
			for _, wrong := range []string{"wrong horse", c.password + "\t"} {
				_, err = Read(data, wrong)
				require.ErrorIs(t, err, ErrPassword)
				require.NotContains(t, err.Error(), wrong)
			}
		})
	}
}

func TestRefused(t *testing.T) {
	old := append([]byte("\xfe\xed\xfe\xed\x00\x00\x00\x03\x00\x00\x00\x00"), sha1Of(utf16BE(testPassword), []byte(jksWhitening+"\xfe\xed\xfe\xed\x00\x00\x00\x03\x00\x00\x00\x00"))...)
	der, _ := pem.Decode(load(t, "ca.pem"))
	key, _, _ := bytes.Cut(load(t, "pkcs8.pem"), []byte("-----BEGIN CERTIFICATE"))
	for name, c := range map[string]struct {
		data []byte
		want string
	}{
		"JCEKS":         {load(t, "java.jceks"), "keytool -importkeystore"},
		"old PEM":       {load(t, "old_encrypted.pem"), "openssl pkcs8 -topk8"},
		"key password":  {load(t, "key_password.jks"), "keytool -keypasswd"},
		"BER":           {[]byte{0x30, 0x80, 2, 1, 3, 0, 0}, "indefinite lengths"},
		"a certificate": {der.Bytes, "no PKCS12 store"},
		"empty":         {nil, "neither"},
		"text":          {[]byte("0123456789"), "neither"},
		"JKS 3":         {old, "version 3"},
		"a key alone":   {key, "no certificate"},
		"another's key": {append(key, load(t, "ca.pem")...), "another key's"},
	} {
		_, err := Read(c.data, testPassword)
		require.ErrorContains(t, err, c.want, name)
	}
	_, err := read(load(t, "java.p12"), testPassword, 20_000) // 10,000 for each of the MAC, the certificates, the key
	require.ErrorContains(t, err, "iterations")
	_, err = read(load(t, "java.p12"), testPassword, 30_000)
	require.NoError(t, err)
}

// If a store with a MAC is corrupted, Read never returns partial or altered contents.
func TestDamaged(t *testing.T) {
	for _, c := range stores {
		step := 61 // key derivation is slow
		if !sim.Sampled() && slices.Contains([]string{"java.jks", "java_trust.jks", "openssl1.p12", "openssl3.p12"}, c.file) {
			step = 1
		}
		data := load(t, c.file)
		whole, err := Read(data, c.password)
		require.NoError(t, err)
		covered := filepath.Ext(c.file) != ".pem" && c.file != "no_mac.p12" && c.file != "plain.p12"
		for i := range data {
			if (!covered || sim.Sampled()) && i%step != 0 {
				continue
			}
			_, err := Read(data[:i], c.password)
			if covered {
				require.Error(t, err, "%s cut at %d", c.file, i)
			}
			if i%step != 0 {
				continue
			}
			flipped := bytes.Clone(data)
			flipped[i] ^= 1 << (i / step % 8)
			if s, err := read(flipped, c.password, 100_000); err == nil && covered {
				require.Equal(t, whole, s, "%s flipped at %d", c.file, i)
			}
		}
	}
}

// The vectors of RFC 2268, section 5, whose keys are effective as a whole.
func TestRC2(t *testing.T) {
	for _, c := range [][3]string{
		{"ffffffffffffffff", "ffffffffffffffff", "278b27e42e2f0d49"},
		{"3000000000000000", "1000000000000001", "30649edf9be7d2c2"},
		{"88bca90e90875a7f0f79c384627bafb2", "0000000000000000", "2269552ab0f85ca6"},
	} {
		key, err := hex.DecodeString(c[0])
		require.NoError(t, err)
		b, err := hex.DecodeString(c[2])
		require.NoError(t, err)
		block, err := newRC2(key)
		require.NoError(t, err)
		block.Decrypt(b, b)
		require.Equal(t, c[1], fmt.Sprintf("%x", b))
	}
}

// A chain is finite even if its issuers form a cycle.
func TestChainInACircle(t *testing.T) {
	a := &x509.Certificate{RawSubject: []byte("a"), RawIssuer: []byte("b")}
	b := &x509.Certificate{RawSubject: []byte("b"), RawIssuer: []byte("a")}
	c := contents{certs: []*certificate{{Certificate: a}, {Certificate: b}}}
	require.Less(t, len(c.chain(a)), 100)
}

// No input makes Read panic or take long, and every key that it returns has its certificate.
func FuzzRead(f *testing.F) {
	for _, c := range stores {
		f.Add(load(f, c.file), c.password)
	}
	f.Fuzz(func(t *testing.T, data []byte, password string) {
		if s, err := read(data, password, 50_000); err == nil {
			summary(t, s)
		}
	})
}
