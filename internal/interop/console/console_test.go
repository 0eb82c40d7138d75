package console

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
	"github.com/vivarium-go/vivarium/zk"
)

// markup is in every name and value that may hold it; a topic's name may not. It has no slash, so that it can name a znode.
const markup = `"'><img src=x onerror=alert(1)><u>&amp;#?%41+ü`

// consoleStage is a cluster over TCP, its console below a prefix, and the browser.
type consoleStage struct {
	*chromium
	cluster   *mq.Cluster // nil: Apache's, or secured nodes
	kafka     mq.ClientConfig
	zookeeper zk.ClientConfig
	replicas  int
	client    *mq.Client
	producer  *mq.Producer
	server    *httptest.Server
	url       string
}

func serveConsole(t *testing.T, cfg console.Config) (*httptest.Server, string) {
	cfg.Password = "sesame"
	page, err := console.New(cfg)
	require.NoError(t, err)
	mux := http.NewServeMux()
	mux.Handle("/debug/mq/", page)
	server := httptest.NewServer(mux)
	t.Cleanup(func() {
		require.NoError(t, page.Close())
		server.Close()
	})
	return server, "http://viewer:sesame@" + server.Listener.Addr().String() + "/debug/mq/"
}

func newConsoleStage(t *testing.T, browser *chromium, size int) *consoleStage {
	s := &consoleStage{chromium: browser, replicas: size}
	if *secured {
		s.startSecured(t)
	} else {
		s.startCluster(t, size)
	}
	s.connect(t, s.kafka.Seeds)
	s.server, s.url = serveConsole(t, s.consoleConfig())
	return s
}

func (s *consoleStage) startCluster(t *testing.T, size int) {
	ensemble, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: size})
	require.NoError(t, err)
	t.Cleanup(func() { _ = ensemble.Close() })
	s.cluster, err = mq.StartCluster(t.Context(), mq.ClusterConfig{
		Brokers: size, Ensemble: ensemble, Network: console.NewFaultNetwork(),
		Broker: mq.Config{Rack: markup, ZookeeperSessionTimeout: 3 * time.Second}, // the browser takes the processors at times
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.cluster.Close() })
	s.zookeeper = ensemble.ClientConfig()
	s.kafka.Seeds = s.cluster.Addrs()
}

func (s *consoleStage) connect(t *testing.T, seeds []string) {
	var err error
	s.client, err = mq.Connect(t.Context(), mq.ClientConfig{Seeds: seeds, TLS: s.kafka.TLS, ClientID: markup})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.client.Close() })
	s.producer, err = s.client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
}

func (s *consoleStage) create(topic string) {
	require.NoError(s.t, s.client.CreateTopic(s.t.Context(), mq.TopicSpec{Name: topic, Partitions: 1, Replicas: s.replicas}))
}

func (s *consoleStage) produce(records ...*mq.Record) {
	require.NoError(s.t, s.producer.SendSync(s.t.Context(), records...))
}

func (s *consoleStage) visit(view, name string) {
	s.eval(`location.hash = %s`, view+"?name="+url.QueryEscape(name))
}

// sound checks what holds for every view: no markup has become an element, each control has a name, and a phone is wide enough.
func (s *consoleStage) sound() {
	s.t.Helper()
	require.Empty(s.t, s.eval(`all('main img, u').map(e => e.outerHTML)`))
	require.Empty(s.t, s.eval(`all('a, button, input, select, textarea').filter(e => !e.textContent && !e.ariaLabel && !e.labels?.length).map(e => e.outerHTML)`))
	require.NotRegexp(s.t, `undefined|NaN|\[object`, s.eval(`document.body.innerText.replace(/[\w-]{22,}/g, '')`)) // without random ids
	s.resize(360)
	s.until(`innerWidth === 360`)
	require.Empty(s.t, s.eval(`all('html, .card').filter(e => e.scrollWidth > e.clientWidth).map(e => e.ariaLabel ?? e.tagName)`))
	s.resize(1280)
}

func TestConsole(t *testing.T) {
	browser := startChromium(t)
	t.Run("three brokers", func(t *testing.T) {
		s := newConsoleStage(t, browser, 3)
		s.run(t, "lag", s.url, s.testLag)
		s.run(t, "records", s.url, s.testRecords)
		s.run(t, "queue", s.url, s.testQueue)
		s.run(t, "ensemble", s.url, s.testEnsemble)
		_, readOnly := serveConsole(t, console.Config{Kafka: s.kafka})
		s.run(t, "read-only", readOnly, s.testReadOnly)
		if !*secured {
			s.run(t, "faults", s.url, s.testFaults)
		}
	})
	t.Run("a new broker", func(t *testing.T) {
		s := newConsoleStage(t, browser, 1)
		s.run(t, "first topic", s.url, s.testFirstTopic)
		s.run(t, "managing a queue", s.url, s.testManagingAQueue)
		if !*secured {
			s.run(t, "MQTT", s.url, s.testMQTT)
			s.run(t, "AMQP", s.url, s.testAMQP)
		}
	})
	t.Run("one broker", func(t *testing.T) {
		s := newConsoleStage(t, browser, 1)
		s.run(t, "5000 topics", s.url, s.testManyTopics)
	})
}

func (s *consoleStage) testLag(t *testing.T) {
	topic := strings.Repeat("long", 60)
	s.create(topic)
	s.produce(&mq.Record{Topic: topic}, &mq.Record{Topic: topic})
	for group, offset := range map[string]int64{markup: 0, "__proto__": 1<<53 + 1} {
		require.NoError(t, s.client.CommitOffsets(t.Context(), group, map[mq.TopicPartition]mq.CommittedOffset{{Topic: topic}: {Offset: offset}}))
	}
	s.sees("tr.reader", markup, "2", "no member")
	s.sound()
	for tabs := 0; s.eval(`document.activeElement.innerText`) != markup; tabs++ {
		require.Less(t, tabs, 60, "Tab does not reach the group")
		s.press("Tab")
	}
	s.produce(&mq.Record{Topic: topic})
	s.sees(".lag", "3")
	require.Empty(t, s.eval(`performance.getEntriesByType('resource').map(e => e.name).filter(name => name.includes('/api/'))`), "the page polls")

	s.press("Enter") // the focus has outlasted the update
	s.sees("h1", markup)
	consumer, err := s.client.NewConsumer(mq.ConsumerConfig{Group: markup, Topics: []string{topic}})
	require.NoError(t, err)
	defer consumer.Close()
	s.sees("[aria-label=Members] tr", markup, "127.0.0.1")
	s.sound()
	s.press("3")
	s.sees("[aria-label^=Consumer] tr", markup, topic)
	s.sound()
	s.use("a", "__proto__")
	s.sees("td", "9007199254740993")
}

func (s *consoleStage) testRecords(t *testing.T) {
	s.create("records")
	noon := time.Now().UTC().Truncate(24 * time.Hour).Add(-21 * time.Hour) // yesterday's, in Tokyo
	var filler []*mq.Record
	for i := range 130 {
		filler = append(filler, &mq.Record{Topic: "records", Value: fmt.Appendf(nil, "filler %d.", i), Timestamp: noon.Add(time.Duration(i) * time.Second)})
	}
	s.produce(filler...)
	s.use("a", "records")
	s.sees(".record", "filler 129.", "null")
	s.produce(
		&mq.Record{Topic: "records", Key: []byte("json"), Value: fmt.Appendf(nil, `{"n":9007199254740993,"n":[1.10,{}],"1":%q}`, markup)},
		&mq.Record{Topic: "records", Key: []byte("binary"), Value: []byte("\x00\xff<u>")},
		&mq.Record{Topic: "records", Key: []byte("large"), Value: []byte(strings.Repeat("x", 5000) + "the end")})
	s.use(".produce summary", "")
	for name, text := range map[string]string{"key": markup, "value": markup, "headers": markup + ": " + markup, "partition": "9"} {
		s.fill(".produce [name="+name+"]", text)
	}
	s.use(".produce button", "")
	s.sees(".produce .bad", "no partition 9")
	s.fill(".produce [name=partition]", "0")
	s.press("Enter")
	s.sees(".produce .good", "offset 133")

	s.use(".record summary", "0 / 133")
	s.until(`all('.record[open] :is(pre, .headers dt, .headers dd)').filter(e => e.innerText === %s).length === 4`, markup)
	s.sees("button", "Resume")
	for key, shown := range map[string]string{
		"json":   fmt.Sprintf("{\n  \"n\": 9007199254740993,\n  \"n\": [\n    1.10,\n    {}\n  ],\n  \"1\": %q\n}", markup),
		"binary": "00 ff 3c 75 3e", "large": "xthe end",
	} {
		s.use(".record summary", key)
		s.sees("pre", shown)
	}
	s.sound()

	search := func(field, text string, found int, first string) {
		t.Helper()
		s.eval(`const form = all('[role=search]')[0]; form.reset(); form.elements[%s].value = %s`, field, text)
		s.use("[role=search] button", "Search")
		s.until(`all('.record').length === %s && all('.record')[0].innerText.includes(%s)`, found, first)
	}
	search("key", markup, 1, "0 / 133")
	search("offset", "131", 3, "binary")
	search("time", noon.Format(time.DateOnly)+"T12:02:05", 9, "filler 125.")
	search("text", "filler", 100, "filler 0.")
	s.use("button", "Search further")
	s.until(`all('.record').length === 30`)
}

func (s *consoleStage) testQueue(t *testing.T) {
	q, err := s.client.NewQueue(mq.QueueConfig{Name: "q" + markup, Topic: "jobs", DeadLetters: "dlq.jobs"})
	require.NoError(t, err)
	require.NoError(t, q.Send(t.Context(), &mq.Message{Value: []byte(markup)}))
	var receiving sync.WaitGroup
	defer receiving.Wait()
	defer q.Close()
	receiving.Go(func() {
		_ = q.Receive(t.Context(), func(ctx context.Context, m *mq.Message) error {
			if m.Offset == 0 {
				return mq.Reject(errors.New("because " + markup))
			}
			<-ctx.Done()
			return ctx.Err()
		})
	})
	s.use("a", "q"+markup)
	s.until(`all('[aria-label="Dead letters"] b').some(e => parseInt(e.innerText) > 0)`)
	s.use("a", "dlq.jobs") // before the redrive, which deletes the letter
	s.use(".record summary", "0 / 0")
	s.sees(".headers", "q"+markup)
	s.sound()
	s.eval(`history.back()`)
	s.use("button", "Redrive")
	s.sees("[aria-label='Dead letters']", "Sent ", "0 dead letters")
	if s.cluster != nil {
		s.until(`all('.tile', 'Running').some(e => /[1-9]/.test(e.innerText))`)
	}
	s.sound()
}

func (s *consoleStage) testEnsemble(t *testing.T) {
	z, err := zk.Connect(t.Context(), s.zookeeper)
	require.NoError(t, err)
	defer z.Close()
	_, err = z.Create(t.Context(), "/"+markup, []byte(markup), zk.Ephemeral, zk.WorldACL(zk.PermAll), zk.DigestACL(zk.PermRead, markup, "x"))
	require.NoError(t, err)
	require.NoError(t, z.AddWatch(t.Context(), "/watched"+markup, 0, func(zk.Event) {}))
	session := fmt.Sprintf("0x%x", uint64(z.SessionID()))
	s.press("5")
	s.sees("tr", session, "/watched"+markup, "/"+markup)
	s.until(`all('.machine', 'zxid 0x').some(e => /leader|standalone/.test(e.innerText))`)
	s.sound()
	s.press("6")
	s.sees(".children", "zookeeper", markup)
	s.press("/")
	s.write("<IMG")
	s.until(`all('.children a').length === 1`)
	s.press("Tab")
	s.press("Enter")
	s.sees("[aria-label=Data]", markup)
	s.sees("[aria-label=ACL]", "digest:"+markup+":(hidden)")
	s.sees("[aria-label=Stat]", session)
	s.sound()
	s.visit("znode", "/missing"+markup)
	s.sees(".notice", "/missing")
	s.sound()
}

func (s *consoleStage) testReadOnly(t *testing.T) {
	s.create("plain")
	s.sees(".bar", "read-only")
	s.sees(".machine", "controller")
	require.Empty(t, s.eval(`all('.machine button').length + all('nav a', 'Znodes').length`))
	s.use("a", "plain")
	s.sees("[aria-label=Records]", "No records yet")
	require.Empty(t, s.eval(`all('.produce, form[aria-label^=Change]').length`))
	s.visit("queue", "q"+markup)
	s.sees(".tile", "Ready")
	q, err := s.client.NewQueue(mq.JobQueue("unread"))
	require.NoError(t, err)
	defer q.Close()
	require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "7"}))
	const changingControls = `all('main :is(button, input):not(th *, .tile *, .searches *)').length`
	require.Empty(t, s.eval(changingControls))

	s.visit("queue", "unread")
	s.sees(".heading", "unread", "no receiver")
	s.submit("Find by ID", "Find", map[string]string{"message": "7"})
	s.sees("[aria-label='Find a message'] tr", "ready")
	require.Empty(t, s.eval(changingControls))

	const brightness = `getComputedStyle(document.body).backgroundColor.match(/\d+/)[0]`
	s.call("Emulation.setEmulatedMedia", `{"features":[{"name":"prefers-color-scheme","value":"dark"}]}`)
	s.until(brightness + ` < 50`)
	s.use(".theme", "")
	s.until(brightness + ` > 200`)
}

func (s *consoleStage) testFaults(t *testing.T) {
	s.create("hardy")
	s.press("4")
	s.sees(".machine", "rack "+markup)
	s.sees("[aria-label=Storage] td")
	for fault, cure := range map[string]string{"Kill": "Restart", "Cut off": "Heal"} {
		if testing.Short() && fault != "Kill" {
			continue // it takes timeouts to notice
		}
		s.use("[aria-label='Broker 2'] button", fault)
		s.sees("[aria-label='Partitions in trouble'] tr", "hardy", "2: out of sync")
		s.sound()
		s.use("[aria-label='Broker 2'] button", cure)
		s.sees(".heading", "all in sync")
	}
	s.sees(".journal", "Broker 2 down")
	s.press("5")
	s.sees("h1", "Ensemble")
	for _, button := range []string{"Slow", "Heal", "Kill", "Restart"} {
		s.use("[aria-label='Server 1'] button", button)
		s.eval(`new Promise(requestAnimationFrame)`) // until then the next button looks enabled
	}
	s.sees("[aria-label='Server 1'].good")

	s.visit("topic", "hardy")
	s.sees("[aria-label=Records]", "No records yet")
	require.NoError(t, s.cluster.Ready(t.Context()))
	require.NoError(t, s.cluster.Kill(max(s.cluster.Leader("hardy", 0), 1)))
	s.produce(&mq.Record{Topic: "hardy", Value: []byte("after the kill")})
	s.sees(".record", "after the kill")
	if testing.Short() {
		return
	}
	s.eval(`const plain = fetch; window.signals = []; window.fetch = (url, options) => { if (url.includes('/watch')) signals.push(options.signal); return plain(url, options) }`)
	s.server.CloseClientConnections()
	s.until(`signals.length >= 1`)
	s.hide(true)
	s.until(`signals.every(signal => signal.aborted)`)
	s.hide(false)
	s.produce(&mq.Record{Topic: "hardy", Value: []byte("after the break")})
	s.until(`all('.record', 'after the break').length === 1 && all('.record').length === 2`)
	for _, id := range s.cluster.IDs() {
		require.NoError(t, s.cluster.Kill(id))
	}
	s.press("1")
	s.sees("main", "The brokers do not respond", "Total lag", "hardy")
	for _, id := range s.cluster.IDs() {
		s.use(fmt.Sprintf("[aria-label='Broker %d'] button", id), "Restart")
	}
	s.sees(".tile", "all in sync")
}

func (s *consoleStage) testManyTopics(t *testing.T) {
	var specs []mq.TopicSpec
	for i := range 5000 {
		specs = append(specs, mq.TopicSpec{Name: fmt.Sprint("topic-", i), Partitions: 1, Replicas: 1})
	}
	for some := range slices.Chunk(specs, 250) {
		require.NoError(t, s.client.CreateTopics(t.Context(), some...))
	}
	s.produce(&mq.Record{Topic: "topic-4321"})
	s.sees("footer", "1–50 of 5,000")
	require.Less(t, s.eval(`document.querySelectorAll('*').length`), 1000.0)
	s.use("button", "Next")
	s.sees("tbody:first-of-type", "topic-50")
	s.use("th button", "Records")
	s.sees("tbody:first-of-type", "topic-4321")
	s.press("/")
	s.write("C-499")
	s.until(`all('tbody').length === 11`)
	s.sound()
	s.visit("znode", "/brokers/topics")
	s.sees("footer", "The first 500 of 5,00")
}
