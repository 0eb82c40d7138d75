package harness

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	gozk "github.com/go-zookeeper/zk"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
)

// ConnectTo gives a client whose session outlives a restart of everything.
func ConnectTo(t *testing.T, addrs ...string) *zk.Client {
	t.Helper()
	cl, err := zk.Connect(Context(t), zk.ClientConfig{Servers: addrs, SessionTimeout: 30 * time.Second, ReplyBytesMax: 64 << 20})
	require.NoError(t, err)
	t.Cleanup(func() { cl.Close() })
	return cl
}

var (
	cliDates     = regexp.MustCompile(`(?m)^([cm]time|[cmp]Zxid) = .*$`)
	cliAddresses = regexp.MustCompile(`127\.0\.0\.1(:\d\d\d+)+`)
	cliZxids     = regexp.MustCompile(`zxid: \d+`)
	cliVersions  = regexp.MustCompile(`(?m)^(version=)?[1-9a-f]00[0-9a-f]{6}( |$)`)
)

// CLINormal takes away what is of one run or of Java.
func CLINormal(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, "SLF4J") && !strings.HasPrefix(line, "JLine") {
			b.WriteString(line)
		}
	}
	text = cliDates.ReplaceAllString(b.String(), "$1 = #")
	text = cliZxids.ReplaceAllString(text, "zxid: #")
	text = cliAddresses.ReplaceAllString(text, "ADDR")
	return cliVersions.ReplaceAllString(text, "${1}VERSION$2")
}

type silent struct{}

func (silent) Printf(string, ...any) {}

// GoConnect gives a client of go-zookeeper, connected, and a znode for the test.
func GoConnect(t testing.TB, tg *ZKTarget, cut *cutter, timeout time.Duration) (c *gozk.Conn, events <-chan gozk.Event, root string) {
	t.Helper()
	if cut == nil {
		cut = tg.Cutter()
	}
	dialer := func(network, address string, timeout time.Duration) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		return cut.DialContext(ctx, network, address)
	}
	c, events, err := gozk.Connect(tg.Servers, timeout, gozk.WithDialer(dialer), gozk.WithHostProvider(&hosts{}), gozk.WithLogger(silent{}))
	require.NoError(t, err)
	t.Cleanup(c.Close)
	GoWaitState(t, events, gozk.StateHasSession)
	root = "/go-" + Escaped(t.Name())
	if _, err := c.Create(root, nil, 0, gozk.WorldACL(gozk.PermAll)); err != nil {
		require.ErrorIs(t, err, gozk.ErrNodeExists)
	}
	return c, events, root
}

// GoWaitState waits until go-zookeeper reports a state of its session.
func GoWaitState(t testing.TB, events <-chan gozk.Event, want gozk.State) {
	t.Helper()
	deadline := time.After(30 * time.Second)
	for {
		select {
		case ev := <-events:
			if ev.State == want {
				return
			}
		case <-deadline:
			t.Fatalf("waited 30 s for the state %v", want)
		}
	}
}

// GoOpen is go-zookeeper's ACL that permits everything to everyone.
var GoOpen = gozk.WorldACL(gozk.PermAll)

const jaasText = `Server {
    org.apache.zookeeper.server.auth.DigestLoginModule required
    user_super="supersecret" user_root="rootsecret"
    user_bob="bobsecret" user_ann="grün, \"=" "user_kafka/host@realm"="kafkasecret";
};
Client {
    org.apache.zookeeper.server.auth.DigestLoginModule required
    username="bob"
    password="bobsecret";
};
`

// JAASFile writes the JAAS configuration of the SASL tests and returns its path.
func JAASFile(t testing.TB) string {
	path := filepath.Join(t.TempDir(), "jaas.conf")
	require.NoError(t, os.WriteFile(path, []byte(jaasText), 0o600))
	return path
}

// hosts is a HostProvider that looks no name up: in memory there is no DNS.
type hosts struct {
	servers     []string
	next, tried int
}

func (h *hosts) Init(servers []string) error { h.servers = servers; return nil }
func (h *hosts) Len() int                    { return len(h.servers) }
func (h *hosts) Connected()                  { h.tried = 0 }

// Next gives the next server; retryStart says that all were tried in vain, and has the
// client pause.
func (h *hosts) Next() (server string, retryStart bool) {
	h.next++
	h.tried++
	return h.servers[h.next%len(h.servers)], h.tried > len(h.servers)
}
