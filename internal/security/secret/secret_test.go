package secret

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/properties"
)

func save(t *testing.T, text string) string {
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	return name
}

func load(t *testing.T, text string, hosts ...string) *tls.Config {
	cfg, err := TLS(save(t, text), hosts...)
	require.NoError(t, err)
	return cfg
}

// connect passes one byte from a server to a client that has dialed name, and returns the explained errors of both.
func connect(t *testing.T, server, client *tls.Config, name string) (serverErr, clientErr error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	dialed, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer dialed.Close()
	accepted, err := l.Accept()
	require.NoError(t, err)
	defer accepted.Close()

	served := make(chan error)
	go func() {
		_, err := tls.Server(accepted, server).Write([]byte{1})
		served <- err
	}()
	client = client.Clone()
	client.ServerName = name
	_, clientErr = tls.Client(dialed, client).Read(make([]byte, 1))
	return Explain(server, <-served), Explain(client, clientErr)
}

// The key was computed with OpenSSL. If it changes, two releases refuse each other.
func TestDerivationIsFixed(t *testing.T) {
	secrets, err := parse("vivarium_secret_v1_" + strings.Repeat("01", 32))
	require.NoError(t, err)
	a, err := deriveAuthority(secrets[0])
	require.NoError(t, err)
	require.Equal(t, "9c9788bf33086494200280bbdcfdee8bf44d1ea3fe06582239eceeaf5b68a851", hex.EncodeToString(a.key.Seed()))
	require.Equal(t, "CN=vivarium secret", a.cert.Subject.String())
}

func TestOnlyNeighbouringStepsOfAChangeConnect(t *testing.T) {
	old, fresh := New()+"\n", New()+"\n"
	steps := []string{old, old + fresh, fresh + old, fresh}
	for i, server := range steps {
		for j, client := range steps {
			serverErr, clientErr := connect(t, load(t, server, "a"), load(t, client), "a")
			for _, err := range []error{serverErr, clientErr} {
				if max(i-j, j-i) <= 1 {
					require.NoError(t, err, "steps %d and %d", i, j)
				} else {
					require.ErrorIs(t, err, ErrDiffer, "steps %d and %d", i, j)
				}
			}
		}
	}
}

func TestNamesAreVerifiedAndDatesDoNotCount(t *testing.T) {
	text := New()
	server, client := load(t, text, "A.example.", "192.0.2.1", "shop_1"), load(t, text)
	server.Time = func() time.Time { return time.Date(1970, 1, 1, 0, 0, 0, 0, time.UTC) }
	client.Time = func() time.Time { return time.Date(9000, 1, 1, 0, 0, 0, 0, time.UTC) }
	for _, name := range []string{"a.example", "a.example.", "192.0.2.1", "shop_1", "localhost", "::1"} {
		_, err := connect(t, server, client, name)
		require.NoError(t, err, name)
	}

	_, err := connect(t, server, client, "b.example")
	require.ErrorContains(t, err, "not b.example")
	require.NotErrorIs(t, err, ErrDiffer)

	client.MinVersion, client.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
	_, err = connect(t, server, client, "localhost")
	require.ErrorContains(t, err, "protocol version")
}

// Clients on rustls refuse a date before 1970. Earlier releases wrote the year 1, in their nodes and their PEM files.
func TestCertificatesBeginIn1970AndAcceptEarlierOnes(t *testing.T) {
	text := New()
	current := load(t, text, "a")
	require.Equal(t, time.Unix(0, 0).UTC(), current.Certificates[0].Leaf.NotBefore)

	authorities, err := readAuthorities(save(t, text))
	require.NoError(t, err)
	a := authorities[0]
	require.Equal(t, time.Unix(0, 0).UTC(), a.cert.NotBefore)
	root, holder := *a.cert, holderTemplate([]string{"a"})
	root.NotBefore = time.Date(1, 1, 1, 0, 0, 0, 0, time.UTC)
	holder.NotBefore = root.NotBefore
	a.cert, err = a.sign(&root, a.key.Public())
	require.NoError(t, err)
	leaf, err := a.sign(holder, current.Certificates[0].Leaf.PublicKey)
	require.NoError(t, err)

	earlier := current.Clone()
	earlier.Certificates = []tls.Certificate{{Certificate: [][]byte{leaf.Raw}, PrivateKey: current.Certificates[0].PrivateKey}}
	earlier.RootCAs = x509.NewCertPool()
	earlier.RootCAs.AddCert(a.cert)
	earlier.ClientCAs = earlier.RootCAs
	require.NoError(t, errors.Join(connect(t, current, earlier, "a")))
	require.NoError(t, errors.Join(connect(t, earlier, current, "a")))
}

func TestFiles(t *testing.T) {
	line := New()
	want, err := parse(line)
	require.NoError(t, err)
	utf16 := "\xff\xfe" + strings.Join(strings.Split(line, ""), "\x00") + "\x00"
	for _, text := range []string{line + "\n", "\ufeff\r\n\r\n " + line + " \r\n\n", utf16} {
		got, err := read(save(t, text))
		require.NoError(t, err)
		require.Equal(t, want, got)
	}

	digits := line[len(prefix):]
	names := []string{"", line, t.TempDir()}
	for _, text := range []string{
		"", "\n", digits, line[:len(line)-2], line + "00", line + prefix, "x" + line, line + "\nhunter2", strings.Repeat(line+"\n", 1000),
	} {
		names = append(names, save(t, text))
	}
	for _, name := range names {
		_, err := TLS(name)
		require.Error(t, err, name)
		require.NotContains(t, err.Error(), digits[:16])
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestAppendingToAFileWithoutALastLineEnd(t *testing.T) {
	old, fresh := New(), New()
	want, err := parse(old + "\n" + fresh)
	require.NoError(t, err)
	for _, text := range []string{old + fresh + "\n", "\ufeff" + old + "\ufeff" + fresh, old + " " + fresh} {
		got, err := read(save(t, text))
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func TestSecretIsNotTakenForAnUnknownProperty(t *testing.T) {
	_, err := properties.Parse("\n" + New())
	require.ErrorContains(t, err, "secret-file")
	require.False(t, AppearsIn(err.Error()))
}

func TestKeep(t *testing.T) {
	name := filepath.Join(t.TempDir(), "new", "secret")
	require.NoError(t, Keep(name))
	first, err := read(name)
	require.NoError(t, err)

	for range 2 {
		info, err := os.Stat(name)
		require.NoError(t, err)
		require.True(t, info.Mode() == 0o600 || runtime.GOOS == "windows", info.Mode())
		require.NoError(t, os.Chmod(name, 0o664))
		require.NoError(t, Keep(name))
	}

	require.NoError(t, create(name), "as a second process would that starts at the same time")
	kept, err := read(name)
	require.NoError(t, err)
	require.Equal(t, first, kept)
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(prefix + strings.Repeat("ab", secretBytes) + "\r\n\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		secrets, err := parse(string(text))
		require.Equal(t, err == nil, len(secrets) > 0)
		for _, secret := range secrets {
			require.Len(t, secret, secretBytes)
			require.Contains(t, string(bytes.ToLower(text)), prefix+hex.EncodeToString(secret))
		}
	})
}

func TestRefusalGivesTheFormat(t *testing.T) {
	_, err := read(save(t, strings.TrimPrefix(New(), prefix)))
	require.ErrorContains(t, err, "write vivarium_secret_v1_ before them")
	_, err = read(save(t, "hunter2"))
	require.ErrorContains(t, err, "echo vivarium_secret_v1_$(openssl rand -hex 32)")
}
