// Package testsecret writes files of secrets for tests, and checks that a test's server admits nobody without one.
package testsecret

import (
	"crypto/tls"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/secret"
)

// File saves the secrets in a file that lasts as long as the test, and returns its name.
func File(t testing.TB, secrets ...string) string {
	name := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(name, []byte(strings.Join(secrets, "\n")), 0o600))
	return name
}

// CheckClosed requires that the server at a loopback address refuses plain text, a client without a certificate, one
// with another secret, and one with a withdrawn secret. The server has the current secret. The clients trust it, so
// each refusal is the server's.
func CheckClosed(t testing.TB, address, current, withdrawn string) {
	t.Helper()
	trusting := func(own string) *tls.Config {
		cfg, err := secret.TLS(File(t, own, current))
		require.NoError(t, err)
		return cfg
	}
	anonymous := trusting(current)
	anonymous.Certificates = nil

	for _, cfg := range []*tls.Config{trusting(withdrawn), trusting(secret.New()), anonymous} {
		conn, err := tls.Dial("tcp", address, cfg)
		require.NoError(t, err, "in TLS 1.3 the server judges after the client's handshake")
		_, err = conn.Read(make([]byte, 1))
		_ = conn.Close()
		require.ErrorContains(t, err, "remote error: tls:", address)
	}

	conn, err := net.Dial("tcp", address)
	require.NoError(t, err)
	defer conn.Close()
	_, err = io.WriteString(conn, "srvr\n")
	require.NoError(t, err)
	response, _ := io.ReadAll(conn) // the server may reset the connection
	require.Empty(t, response, address)
}
