package console

import (
	"bufio"
	"context"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// nowhere is a cluster that is down.
func nowhere() mq.ClientConfig {
	return mq.ClientConfig{Seeds: []string{"mq-1"}, Network: zk.NewMemoryNetwork()}
}

func TestConfigIsChecked(t *testing.T) {
	_, err := New(Config{AllowFaults: true, RequestsMax: -1, Hosts: []string{"::1", "ops.test:443", "*"}})
	for _, want := range []string{"nothing to show", "AllowFaults", "RequestsMax is -1", `"ops.test:443"`, `"*"`} {
		require.ErrorContains(t, err, want)
	}
	require.NotContains(t, err.Error(), "::1")
	_, err = New(Config{Zookeeper: zk.ClientConfig{Servers: []string{"zk-1:port"}}})
	require.ErrorIs(t, err, zk.ErrBadArguments)
}

func TestOnlyLoopbackAndNamedHosts(t *testing.T) {
	b := open(t, Config{Kafka: nowhere(), Hosts: []string{"ops.test"}})
	for _, c := range []struct {
		host, from, forwarded string
		status                int
	}{
		{"localhost", "127.0.0.1:1", "", 200},
		{"[::1]:80", "[::1]:1", "", 200},
		{"127.0.0.1:80", "[::ffff:127.0.0.1]:1", "", 200},
		{"OPS.test:443", "192.0.2.1:1", "192.0.2.2", 200},
		{"rebound.test", "127.0.0.1:1", "", 403},
		{"localhost.rebound.test", "127.0.0.1:1", "", 403},
		{"0.0.0.0:80", "127.0.0.1:1", "", 403},
		{"", "127.0.0.1:1", "", 403},
		{"localhost", "192.0.2.1:1", "", 403},
		{"localhost", "127.0.0.1:1", "192.0.2.2", 403},
	} {
		r := request("/", "")
		r.Host, r.RemoteAddr = c.host, c.from
		r.Header.Set("X-Forwarded-For", c.forwarded)
		w := serve(b.handler, r)
		require.Equal(t, c.status, w.Code, c)
		require.Contains(t, w.Header().Get("Content-Security-Policy"), "default-src 'none'")
	}
}

func TestReadOnlyAndOwnPageOnly(t *testing.T) {
	b := open(t, Config{Kafka: nowhere()})
	for name, route := range routes {
		for _, header := range [][2]string{{"Sec-Fetch-Site", "cross-site"}, {"Sec-Fetch-Site", "same-site"}, {"Origin", "http://localhost:9"}, {"Origin", "null"}} {
			r := request("/api/"+name, "{}")
			r.Method = route.method
			r.Header.Set(header[0], header[1])
			require.Contains(t, serve(b.handler, r).Body.String(), "cross-origin", name)
		}
		if route.method == http.MethodPost && name != "search" {
			b.call(name, "{}", http.StatusForbidden)
			b.call(name, "", http.StatusMethodNotAllowed)
		}
	}
	form := request("/api/produce", "{}")
	form.Header.Set("Content-Type", "text/plain")
	require.Equal(t, http.StatusUnsupportedMediaType, serve(open(t, Config{Kafka: nowhere(), AllowWrites: true}).handler, form).Code)
}

func TestPrefixes(t *testing.T) {
	h := open(t, Config{Kafka: nowhere()}).handler
	for _, mounted := range []http.Handler{h, http.StripPrefix("/my/api", h), http.StripPrefix("/my/api/", h)} {
		for path, want := range map[string]string{"": "<!doctype", "assets/main.js": "import", "api/watch?view=x": `no view "x"`, "assets/..": "not found", "x": "not found"} {
			require.Contains(t, serve(mounted, request("/my/api/"+path, "")).Body.String(), want)
		}
	}
	require.Equal(t, "./mq/", serve(http.StripPrefix("/my/mq", h), request("/my/mq", "")).Header().Get("Location"))
}

func TestAssetsAreSmallAndOwn(t *testing.T) {
	h, total := open(t, Config{Kafka: nowhere()}).handler, 0
	for _, name := range must(fs.Glob(assets, "assets/*")) {
		r := request("/"+name, "")
		w := serve(h, r)
		total += w.Body.Len()
		require.NotEmpty(t, w.Header().Get("Content-Type"), name)
		require.NotRegexp(t, `HTML\b|https?://`, strings.ReplaceAll(w.Body.String(), "http://www.w3.org/2000/svg", ""), name)
		r.Header.Set("If-None-Match", w.Header().Get("Etag"))
		require.Equal(t, http.StatusNotModified, serve(h, r).Code)
	}
	require.Less(t, total, 200_000)
}

// metered counts the open connections of a client, and the bytes that it sends.
type metered struct {
	mq.Network
	open, sent atomic.Int64
}

type meteredConn struct {
	net.Conn
	m      *metered
	closed sync.Once
}

func (m *metered) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := m.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	m.open.Add(1)
	return &meteredConn{Conn: conn, m: m}, nil
}

func (c *meteredConn) Write(b []byte) (int, error) {
	c.m.sent.Add(int64(len(b)))
	return c.Conn.Write(b)
}

func (c *meteredConn) Close() error {
	c.closed.Do(func() { c.m.open.Add(-1) })
	return c.Conn.Close()
}

func TestViewersShareOneSampleAndNobodyCostsNothing(t *testing.T) {
	onCluster(t, 1, func(local *bench) {
		network := &metered{Network: local.cluster.Network}
		b := open(local.T, Config{Kafka: mq.ClientConfig{Seeds: local.cluster.Addrs(), Network: network}, RequestsMax: 10})
		traffic := func() int64 {
			time.Sleep(time.Second / 3)
			before := network.sent.Load()
			time.Sleep(3 * time.Second)
			return network.sent.Load() - before
		}
		require.Zero(b, traffic()+network.open.Load())
		viewers := []*viewer{b.watch("topics")}
		viewers[0].until("status", `'controller':1`)
		alone := traffic()
		require.Positive(b, alone)
		for range 9 {
			viewers = append(viewers, b.watch("topics")) // they never read
		}
		require.Equal(b, alone, traffic())
		b.call("watch?view=topics", "", http.StatusTooManyRequests)
		local.create("new", 1)
		viewers[0].until("topic/new", `'records':'0'`)

		for _, v := range viewers {
			v.leave()
		}
		b.handler.wg.Wait() // every goroutine
		require.Zero(b, traffic()+network.open.Load())
		b.watch("topics").until("topic/new", `'records':'0'`)
	})
}

func TestCloseEndsStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := open(t, Config{Kafka: nowhere()})
		streamed := make(chan string)
		go func() { streamed <- serve(b.handler, request("/api/watch?view=brokers", "")).Body.String() }()
		time.Sleep(time.Minute)
		require.NoError(t, errors.Join(b.handler.Close(), b.handler.Close()))
		require.Contains(t, <-streamed, "connection refused")
		b.call("watch?view=topics", "", http.StatusServiceUnavailable)
	})
}

func TestStreamsOutlastTheServersTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := zk.NewMemoryNetwork()
		server := &http.Server{Handler: open(t, Config{Kafka: nowhere(), Hosts: []string{"ops"}}).handler, ReadTimeout: time.Second, WriteTimeout: time.Second}
		go server.Serve(must(network.Listen(t.Context(), "tcp", "ops:80")))
		defer server.Close()
		resp := must((&http.Client{Transport: &http.Transport{DialContext: network.DialContext}}).Get("http://ops/api/watch?view=topics"))
		defer resp.Body.Close()
		for lines, start := bufio.NewScanner(resp.Body), time.Now(); time.Since(start) < 2*transferTimeout; {
			require.True(t, lines.Scan(), "the stream ended after %v", time.Since(start))
		}
	})
}

func TestSignsOfAProxy(t *testing.T) {
	b := open(t, Config{Kafka: nowhere(), Hosts: []string{"ops.test"}})
	for _, name := range []string{"Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-IP"} {
		for host, status := range map[string]int{"localhost": 403, "ops.test": 200} {
			r := request("/", "")
			r.Host, r.RemoteAddr = host, "127.0.0.1:1"
			r.Header.Add(name, "")
			r.Header.Add(name, "proxy")
			require.Equal(t, status, serve(b.handler, r).Code, name)
		}
	}
}
