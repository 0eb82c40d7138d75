package console

import (
	"bufio"
	"context"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"net/url"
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

func TestEveryRequestNeedsALogin(t *testing.T) {
	hosts := []string{"ops.test", "localhost", "127.0.0.1", "::1"}
	for _, c := range []struct {
		password    string
		hosts       []string
		host, given string
		status      int
		says        string
	}{
		{"", nil, "localhost", "", 403, "Password: "},
		{"", nil, "127.0.0.1:80", "made up", 403, "Password: "},
		{"", nil, "ops.test", "", 403, "Config.Hosts"},
		{"", nil, "", "", 403, "Password: "},
		{"", hosts, "OPS.test:443", "", 200, ""},
		{"", hosts, "LOCALHOST:80", "", 403, "Password: "},
		{"", hosts, "127.0.0.1:80", "", 403, "Password: "},
		{"", hosts, "[::1]:80", "", 403, "Password: "},
		{"", hosts, "rebound.test", "", 403, `"rebound.test"`},
		{password, nil, "localhost", password, 200, ""},
		{password, nil, "ops.test", password, 200, ""},
		{password, nil, "localhost", "", 401, "password"},
		{password, nil, "localhost", password + " ", 401, "password"},
		{password, hosts[:1], "localhost", password, 200, ""},
		{password, hosts, "ops.test", password, 200, ""},
		{password, hosts, "ops.test", "", 401, "password"},
		{password, hosts, "rebound.test", password, 403, `"rebound.test"`},
	} {
		h := must(New(Config{Kafka: nowhere(), Password: c.password, Hosts: c.hosts}))
		paths := []string{"/", "/assets/main.js"}
		if c.status != http.StatusOK {
			for name := range routes {
				paths = append(paths, "/api/"+name)
			}
		}

		for _, path := range paths {
			r := request(path, "")
			r.Host = c.host
			r.Header.Del("Authorization")
			if c.given != "" {
				r.SetBasicAuth("", c.given)
			}
			w := serve(h, r)
			status := c.status
			if status == http.StatusUnauthorized && c.given != "" && path != "/" { // an open tab gets no dialog
				status = http.StatusForbidden
			}
			require.Equal(t, status, w.Code, "%s %v", path, c)
			require.Contains(t, w.Body.String(), c.says, c)
			require.Equal(t, status == http.StatusUnauthorized, w.Header().Get("WWW-Authenticate") != "", c)
			require.Contains(t, w.Header().Get("Content-Security-Policy"), "default-src 'none'")
		}
		require.NoError(t, h.Close())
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
		if route.method == http.MethodPost && name != "search" && name != "tail" {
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
		server := &http.Server{Handler: open(t, Config{Kafka: nowhere()}).handler, ReadTimeout: time.Second, WriteTimeout: time.Second}
		go server.Serve(must(network.Listen(t.Context(), "tcp", "ops:80")))
		defer server.Close()
		resp := must((&http.Client{Transport: &http.Transport{DialContext: network.DialContext}}).Get("http://ann:" + url.PathEscape(password) + "@ops/api/watch?view=topics"))
		defer resp.Body.Close()
		for lines, start := bufio.NewScanner(resp.Body), time.Now(); time.Since(start) < 2*transferTimeout; {
			require.True(t, lines.Scan(), "the stream ended after %v", time.Since(start))
		}
	})
}
