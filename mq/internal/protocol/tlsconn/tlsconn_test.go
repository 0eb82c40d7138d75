package tlsconn

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
)

const stores = "../../../../internal/security/keystore/testdata/"

type counted struct {
	net.Conn
	writes int
}

func (c *counted) Write(b []byte) (int, error) {
	c.writes++
	return c.Conn.Write(b)
}

// talk sends a megabyte from a client, which expects the given host, to a server. It returns the number of writes.
func talk(t *testing.T, server, client Stores, host string) (int, error) {
	serving, err := Load(server)
	require.NoError(t, err)
	dialing, err := Load(client)
	require.NoError(t, err)
	nw := memnet.New()
	l, err := nw.Listen(t.Context(), "tcp", "server:1")
	require.NoError(t, err)
	defer l.Close()
	sent, got := bytes.Repeat([]byte("1234567"), 150_000), make(chan []byte, 1)
	go func() {
		defer close(got)
		if nc, err := l.Accept(); err == nil {
			defer nc.Close()
			all, _ := io.ReadAll(Server(nc, serving))
			got <- all
		}
	}()
	nc, err := nw.DialContext(t.Context(), "tcp", "server:1")
	require.NoError(t, err)
	socket := &counted{Conn: nc}
	c, err := Client(t.Context(), socket, host+":1", dialing)
	if err != nil {
		return 0, err
	}
	socket.writes = 0
	_, err = c.Write(sent)
	require.NoError(t, err)
	require.NoError(t, c.Close())
	require.True(t, bytes.Equal(sent, <-got))
	return socket.writes, nil
}

func TestStores(t *testing.T) {
	text := func(name string) string {
		data, err := os.ReadFile(stores + name)
		require.NoError(t, err)
		return string(data)
	}
	key, _, _ := strings.Cut(text("pkcs8.pem"), "-----BEGIN CERT")
	keyFile := filepath.Join(t.TempDir(), "key.pem")
	require.NoError(t, os.WriteFile(keyFile, []byte("\ufeff"+strings.ReplaceAll(key, "\n", "\r\n")), 0o600))
	for name, s := range map[string]Stores{
		"PKCS12":    {KeyStore: stores + "java.p12", KeyStorePassword: "changeit", TrustStore: stores + "java_trust.p12", TrustStorePassword: "changeit"},
		"JKS":       {KeyStore: stores + "key_password.jks", KeyStorePassword: "changeit", KeyPassword: "another", TrustStore: stores + "java_trust.jks"},
		"PEM":       {KeyStore: stores + "encrypted_SHA256.pem", KeyPassword: "changeit", TrustStore: stores + "ca.pem", Protocols: "TLSv1.2,TLSv1.1,TLSv1"},
		"two files": {KeyStore: stores + "leaf.pem", KeyFile: keyFile, TrustStore: stores + "ca.pem", SkipHostnameVerification: true},
		"text":      {KeyStorePEM: strings.ReplaceAll(text("pkcs8.pem"), "\n", " "), TrustStorePEM: strings.ReplaceAll(text("ca.pem"), "\n", "")},
	} {
		s.ClientAuth = tls.RequireAndVerifyClientCert
		writes, err := talk(t, s, s, "localhost")
		require.NoError(t, err, name)
		require.LessOrEqual(t, writes, 5, name)
	}
	for want, s := range map[string]Stores{
		"java.jks: the password is wrong": {KeyStore: stores + "java.jks", KeyStorePassword: "x"},
		"java.jks: a private key":         {KeyStore: stores + "java.jks"},
		"ca.pem: no private key":          {KeyStore: stores + "ca.pem"},
		"missing.pem":                     {TrustStore: stores + "missing.pem"},
		"no trusted certificate":          {TrustStore: keyFile},
		"no trust store":                  {ClientAuth: tls.VerifyClientCertIfGiven},
		"verifies no certificate":         {ClientAuth: tls.RequireAnyClientCert},
		"not safe":                        {Protocols: "TLSv1"},
	} {
		_, err := Load(s)
		require.ErrorContains(t, err, want)
	}
}

func TestHostnames(t *testing.T) {
	server := Stores{KeyStore: stores + "pkcs8.pem", SkipHostnameVerification: true}
	for _, host := range []string{"elsewhere", "127.0.0.9"} {
		_, err := talk(t, server, Stores{TrustStore: stores + "ca.pem"}, host)
		require.True(t, Refused(err), "%v", err)
		_, err = talk(t, server, Stores{TrustStore: stores + "ca.pem", SkipHostnameVerification: true}, host)
		require.NoError(t, err)
	}
	_, err := talk(t, server, Stores{TrustStore: testcert.New(t.TempDir()).File, SkipHostnameVerification: true}, "localhost")
	require.True(t, Refused(err), "the chain is verified all the same: %v", err)
}

const someRules = `RULE:^CN=(.*?),OU=Apps.*$/$1/L,
	RULE:CN=([^,]*),OU=([^,]*)/$1_at_$20/U, RULE:^UID=(?<id>a{1,2})\/b$/${id}\/\$1$7/`

func TestRules(t *testing.T) {
	rules, err := ParseRules(someRules)
	require.NoError(t, err)
	for subject, want := range map[string]string{
		"CN=Billing,OU=Apps,O=X": "billing", "CN=a,OU=b": "A_AT_B0", "UID=aa/b": "aa/$1$7", "O=X,CN=a,OU=b": "", "CN=a,OU=b,O=X": "", "CN=a,OU=Apps\n,": "",
	} {
		got, err := rules.Apply(subject)
		require.Equal(t, want, got)
		require.Equal(t, want == "", err != nil, subject)
	}
	for _, bad := range []string{"default", "RULE:a/b", "RULE:a/b/X", "RULE:a)|(b/c/", "RULE:(?=a)/b/"} {
		_, err := ParseRules(bad)
		require.ErrorContains(t, err, "rule 1")
	}
}

func FuzzRules(f *testing.F) {
	f.Add(someRules, "CN=a,OU=b")
	f.Fuzz(func(t *testing.T, text, subject string) {
		if rules, err := ParseRules(text + ",DEFAULT"); err == nil {
			_, err = rules.Apply(subject)
			require.NoError(t, err)
		}
	})
}

// The expected user names are the results of String.replaceAll in Java 17.
func TestRulesWithoutAnchors(t *testing.T) {
	for _, c := range []struct{ rule, subject, want string }{
		{`(.*)/x$1`, "CN=a", "xCN=ax"},
		{`.*/svc`, "CN=a", "svcsvc"},
		{`.*$/svc`, "CN=a", "svcsvc"},
		{`^.*/svc`, "CN=a", "svc"},
		{`^.*$/svc`, "CN=a", "svc"},
		{`CN=(.*?)/$1`, "CN=ann,O=X", "ann,O=X"},
		{`CN=(.*?),.*?/$1@`, "CN=ann,O=X,CN=b,C=D", "ann@O=X,b@C=D"},
		{`CN=a|CN=ab/u`, "CN=ab", "ub"},
		{`.*?/-`, "CN=é", "-C-N-=-é-"},
		{`(?<k>\w+)=(\w+?),?.*?/${k}:$2;`, "CN=ab,O=cd", "CN:a;b,O:c;d"},
		{`\b\w.*?/_`, "CN=ab cd", "_N=_b _d"},
		{`^C.*?|N/_`, "CN=CN", "__=C_"},
		{`(?i)cn=(.*?)(,.*)?/$1`, "CN=ann,O=X", "ann,O=X"},
		{`.*CN=([^,]*).*/$1`, "O=X,CN=ann,C=D", "ann"},
	} {
		rules, err := ParseRules("RULE:" + c.rule + "/")
		require.NoError(t, err)
		got, err := rules.Apply(c.subject)
		require.NoError(t, err)
		require.Equal(t, c.want, got, c.rule)
	}
}
