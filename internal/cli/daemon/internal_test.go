//go:build integration

package daemon

import (
	"bytes"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/platform"
	"github.com/vivarium-go/vivarium/zk"
)

// The process sends no keep-alives if the watchdog is off, malformed, or meant for another process.
func TestNotifyWatchdogOfOthers(t *testing.T) {
	platform.SkipOnWindows(t, "there are no Unix datagram sockets")
	socket := filepath.Join(t.TempDir(), "notify")
	l, err := net.ListenPacket("unixgram", socket)
	require.NoError(t, err)
	defer l.Close()
	t.Setenv("NOTIFY_SOCKET", socket)
	log := new(logFlags).newLog(io.Discard)
	for _, env := range [][2]string{{"", ""}, {"0", ""}, {"x", ""}, {"20000", "1"}} {
		t.Setenv("WATCHDOG_USEC", env[0])
		t.Setenv("WATCHDOG_PID", env[1])
		m := findServiceManager(log)
		require.False(t, m.watchdog, env)
		require.Equal(t, statusPeriod, m.period)
	}
	t.Setenv("NOTIFY_SOCKET", filepath.Join(t.TempDir(), "nobody"))
	var said bytes.Buffer
	require.Nil(t, findServiceManager(new(logFlags).newLog(&said)))
	require.Contains(t, said.String(), "the service manager is not told")
}

// With -zk-config, up takes the servers' users and the brokers' login from the JAAS file that zoo.cfg names.
func TestServerSettingsOfJAAS(t *testing.T) {
	platform.SkipOnWindows(t, platform.PathsInProperties)
	const module = "org.apache.zookeeper.server.auth.DigestLoginModule required"
	dir := t.TempDir()
	jaas, file := filepath.Join(dir, "jaas.conf"), filepath.Join(dir, "zoo.cfg")
	text := `Server { ` + module + ` user_bob="bobsecret"; }; Client { ` + module + ` username="bob" password="bobsecret"; };`
	require.NoError(t, os.WriteFile(jaas, []byte(text), 0o600))
	text = "dataDir=" + dir + "\nclientPort=0\nsessionRequireClientSASLAuth=true\n" +
		"authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\njava.security.auth.login.config=" + jaas + "\n"
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	cfg, brokers, err := serverSettings(file, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	require.Equal(t, map[string]string{"bob": "bobsecret"}, cfg.SASLUsers)
	require.Equal(t, &zk.SASLLogin{User: "bob", Password: "bobsecret"}, brokers)
}
