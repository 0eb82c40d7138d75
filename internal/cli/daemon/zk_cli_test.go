//go:build integration && unix

package daemon_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
)

// SIGTERM and Ctrl-C end a cli that waits for input or for a server.
func TestCLIIsEnded(t *testing.T) {
	t.Parallel()
	addr := startProcess(t, "zk", "-config", writeEnsemble(t, 1)[0]).ready(t)[0]
	silent, err := net.Listen("tcp", "127.0.0.1:0") // accepts, and says nothing
	require.NoError(t, err)
	defer silent.Close()
	for _, args := range [][]string{{"-server", addr}, {"-server", silent.Addr().String(), "ls", "/"}, {"-server", "127.0.0.1:1", "-waitforconnection"}} {
		for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
			in, typed, err := os.Pipe() // nobody types
			require.NoError(t, err)
			p := startProcessOn(t, in, append([]string{"cli"}, args...)...)
			line, err := p.out.ReadString('\n')
			require.NoError(t, err)
			require.Equal(t, "Connecting to "+args[1]+"\n", line)
			require.Equal(t, 1, p.end(t, sig), p.log)
			require.NoError(t, errors.Join(typed.Close(), in.Close()))
		}
	}
}

// cli and status work with a server that has only a TLS port.
func TestCLIOverTLS(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	store := writeStore(t, dir)
	config, properties := filepath.Join(dir, "zoo.cfg"), filepath.Join(dir, "client.properties")
	keys := "ssl.keyStore.location=" + store + "\nssl.trustStore.location=" + store + "\n"
	require.NoError(t, os.WriteFile(config, []byte("dataDir="+dir+"\nsecureClientPort=0\nsecureClientPortAddress=127.0.0.1\nadmin.enableServer=false\n"+keys), 0o600))
	require.NoError(t, os.WriteFile(properties, []byte("zookeeper.client.secure=true\n"+strings.ReplaceAll(keys, "ssl.", "zookeeper.ssl.")), 0o600))
	addr := startProcess(t, "zk", "-config", config).ready(t)[0]
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"cli", "-client-configuration", properties, "-server", addr, "ls", "/"}, "\n[zookeeper]\n"},
		{[]string{"status", "-client-configuration", properties, "-server", addr}, "Client SSL: true.\nMode: standalone\n"},
	} {
		var out, errs testlog.Buffer
		require.Zero(t, command.Run(t.Context(), c.args, &out, &errs), &errs)
		require.Contains(t, out.String(), c.want)
	}

	trustOnly := "zookeeper.client.secure=true\nzookeeper.ssl.trustStore.location=" + store
	require.NoError(t, os.WriteFile(properties, []byte(trustOnly), 0o600))
	var errs testlog.Buffer
	require.Equal(t, 1, command.Run(t.Context(), []string{"cli", "-client-configuration", properties, "-server", addr, "ls", "/"}, io.Discard, &errs))
	require.Contains(t, errs.String(), " to "+addr+": ", "the reason, and not only ConnectionLoss")

	// A member's line may name the secure port, which opens no other.
	ports := testport.Free(t, 3)
	text := fmt.Sprintf("dataDir=%s\nsecureClientPort=%d\nsecureClientPortAddress=127.0.0.1\nadmin.enableServer=false\nserver.1=127.0.0.1:%d:%d;%[2]d\n", t.TempDir(), ports[0], ports[1], ports[2])
	require.NoError(t, os.WriteFile(config, []byte(text+keys), 0o600))
	require.Equal(t, []string{fmt.Sprint("127.0.0.1:", ports[0])}, startProcess(t, "zk", "-config", config).ready(t))
}

// writeStore writes a PEM file with a key and its self-signed certificate.
func writeStore(t *testing.T, dir string) string {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := x509.Certificate{SerialNumber: big.NewInt(1), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true}
	cert, err := x509.CreateCertificate(rand.Reader, &template, &template, &key.PublicKey, key)
	require.NoError(t, err)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})...)
	store := filepath.Join(dir, "store.pem")
	require.NoError(t, os.WriteFile(store, text, 0o600))
	return store
}

func TestCLIExitCodes(t *testing.T) {
	t.Parallel()
	addr := startProcess(t, "zk", "-config", writeEnsemble(t, 1)[0]).ready(t)[0]
	cli := func(args ...string) (code int, stderr string) {
		var errs testlog.Buffer
		return command.Run(t.Context(), append([]string{"cli", "-server"}, args...), io.Discard, &errs), errs.String()
	}
	for want, args := range map[int][][]string{
		1:   {{addr, "get", "/no"}},
		2:   {{addr, "-nope"}, {addr, "-json", "get", "/"}, {addr, "-timeout", "0", "ls", "/"}},
		127: {{addr, "dance"}},
	} {
		for _, args := range args {
			code, stderr := cli(args...)
			require.Equal(t, want, code, stderr)
		}
	}
	for want, args := range map[string][]string{
		`["zookeeper"]`: {"--bootstrap-server", addr, "ls", "--json", "/"},
		`[]`:            {"-json", "--zookeeper", addr, "getEphemerals"},
		`["/zookeeper","/zookeeper/config","/zookeeper/quota"]`: {"-server", addr, "-json", "ls", "-R", "/zookeeper"},
	} {
		var out testlog.Buffer
		require.Zero(t, command.Run(t.Context(), append([]string{"cli"}, args...), &out, io.Discard))
		require.Equal(t, want+"\n", out.String())
	}
	_, stderr := cli("127.0.0.1:1", "-waitforconnection", "-timeout", "2s", "ls", "/")
	require.Regexp(t, "^still connecting to 127.0.0.1:1: .*refused", stderr)
	code, stderr := cli("127.0.0.1:1", "-waitforconnection", "-timeout", "50", "ls", "/")
	require.Equal(t, 1, code)
	require.Equal(t, "vivarium: KeeperErrorCode = ConnectionLoss\n", stderr)
}
