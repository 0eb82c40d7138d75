package tlskeys

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

const stores = "../keystore/testdata/"

func TestServer(t *testing.T) {
	keys := Keys{"keyStore.location": stores + "java.p12", "keyStore.password": "changeit", "trustStore.location": stores + "java_trust.jks", "trustStore.password": "changeit"}
	c, err := keys.Server(true)
	require.NoError(t, err)
	require.Len(t, c.Certificates, 1)
	require.Equal(t, tls.RequireAndVerifyClientCert, c.ClientAuth)
	require.NotNil(t, c.ClientCAs)

	password := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(password, []byte("changeit\r\n"), 0o600))
	keys["keyStore.password"], keys["keyStore.passwordPath"], keys["protocol"] = "other", password, "TLSv1.3"
	c, err = keys.Server(true)
	require.NoError(t, err)
	require.EqualValues(t, tls.VersionTLS13, c.MinVersion)
}

// An error names the key that caused it.
func TestErrors(t *testing.T) {
	for key, keys := range map[string]Keys{
		"keyStore.location":   {},
		"trustStore.location": {"keyStore.location": stores + "java.p12", "keyStore.password": "changeit"},
		"keyStore.type":       {"keyStore.location": stores + "java.p12", "keyStore.password": "changeit", "keyStore.type": "PEM"},
		"protocol":            {"keyStore.location": stores + "java.p12", "keyStore.password": "changeit", "protocol": "SSLv3"},
	} {
		_, err := keys.Server(true)
		var wrong *Error
		require.ErrorAs(t, err, &wrong, key)
		require.Equal(t, key, wrong.Key)
	}
	require.NoError(t, Check("keyStore.type", "jks"))
	require.ErrorContains(t, Check("keyStore.type", "BCFKS"), "convert the store")
	require.ErrorContains(t, Check("ciphersuites", "TLS_NULL"), "is not known, or not safe")
}
