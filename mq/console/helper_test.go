package console

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// bench is a console, called without a network, and a client of its cluster.
type bench struct {
	*testing.T
	handler *Handler
	cluster *mqtest.Cluster
	client  *mq.Client
}

const password = "open sesame"

// open returns a console with the password.
func open(t *testing.T, cfg Config) *bench {
	cfg.Password = password
	h, err := New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, h.Close()) })
	return &bench{T: t, handler: h}
}

// onCluster runs a test in virtual time, on so many brokers and servers, with a console that allows everything.
func onCluster(t *testing.T, size int, test func(*bench)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: size, Servers: size})
		b := open(t, Config{Cluster: cluster.Cluster, AllowWrites: true, AllowFaults: true})
		b.cluster, b.client = cluster, cluster.Connect()
		test(b)
	})
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func (b *bench) create(topic string, partitions int) {
	require.NoError(b, b.client.CreateTopic(b.Context(), mq.TopicSpec{Name: topic, Partitions: partitions, Replicas: len(b.cluster.IDs())}))
}

func (b *bench) send(records ...*mq.Record) {
	p := must(b.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, Compression: mq.CompressionZstd}))
	defer p.Close()
	require.NoError(b, p.SendSync(b.Context(), records...))
}

func numbered(topic string, n int) (records []*mq.Record) {
	for i := range n {
		records = append(records, &mq.Record{Topic: topic, Value: []byte(strconv.Itoa(i))})
	}
	return records
}

// request is one of a browser that has logged in: a POST if it has a body.
func request(target, body string) *http.Request {
	r := httptest.NewRequest(http.MethodGet, target, strings.NewReader(body))
	r.Host, r.RemoteAddr = "localhost:8080", "127.0.0.1:50000"
	r.SetBasicAuth("ann", password)
	if body != "" {
		r.Method = http.MethodPost
		r.Header.Set("Content-Type", "application/json")
	}
	return r
}

func serve(h http.Handler, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

func (b *bench) call(route, body string, status int) string {
	b.Helper()
	w := serve(b.handler, request("/api/"+route, body))
	require.Equal(b, status, w.Code, "%s: %.300s", route, w.Body)
	return w.Body.String()
}

func decoded[T any, S ~string | ~[]byte](text S) (value T) {
	err := json.Unmarshal([]byte(text), &value)
	return must(value, err)
}

// viewer is at the far end of a stream, and takes events only when the test asks for them.
type viewer struct {
	bodyOnly
	t      *testing.T
	ctx    context.Context
	leave  context.CancelFunc
	events chan []byte
	rows   pageRows
}

func (b *bench) stream(route string) *viewer {
	v := &viewer{t: b.T, events: make(chan []byte), rows: pageRows{}}
	v.ctx, v.leave = context.WithCancel(b.Context())
	go b.handler.ServeHTTP(v, request("/api/"+route, "").WithContext(v.ctx))
	return v
}

func (b *bench) watch(view string) *viewer { return b.stream("watch?view=" + view) }

func (v *viewer) Flush() {
	select {
	case v.events <- bytes.Clone(bytes.TrimPrefix(v.Next(v.Len()), []byte("data: "))):
	case <-v.ctx.Done():
	}
}

func (v *viewer) next() []byte {
	select {
	case event := <-v.events:
		return event
	case <-time.After(time.Minute):
		require.FailNow(v.t, "the stream is silent")
		return nil
	}
}

// until returns a row once it matches a pattern, in which ' stands for ". A row that is gone is null.
func (v *viewer) until(key, pattern string) string {
	v.t.Helper()
	wanted := regexp.MustCompile(strings.ReplaceAll(pattern, "'", `"`))
	for start := time.Now(); !wanted.Match(v.rows[key]); {
		require.Less(v.t, time.Since(start), 2*time.Minute, "%s never matched %s: %s %s", key, pattern, v.rows[key], v.rows["problem"])
		require.NoError(v.t, json.Unmarshal(v.next(), &v.rows))
	}
	return string(v.rows[key])
}
