package console

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
)

// These tests check that the page does what the viewer has asked for, once, and nothing else.

func TestConsoleDoesOnlyWhatItIsAsked(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	s.run(t, "a setting", s.url, s.testSettingAsks)
	s.run(t, "hidden ticks", s.url, s.testHiddenTicks)
	s.run(t, "double clicks", s.url, s.testDoubleClicks)
	s.run(t, "a topic created again", s.url, s.testTopicCreatedAgain)
	s.run(t, "a lost response", s.url, s.testLostResponse)
	s.run(t, "drafts", s.url, s.testDrafts)
	s.run(t, "a slow stream", s.url, s.testSlowStream)
	s.run(t, "many pages", s.url, s.testManyPages)
}

// hide tells the page that its tab is hidden, or visible again.
func (c *chromium) hide(hidden bool) {
	c.eval(`Object.defineProperty(document, 'hidden', {value: %s, configurable: true}); document.dispatchEvent(new Event('visibilitychange'))`, hidden)
}

// holdTimers keeps the page's timers of half a second from firing until release is called, so that a press counts as
// the second half of a double click however slow the machine is.
func (c *chromium) holdTimers() (release func()) {
	c.eval(`window.held = []; window.plainTimeout = setTimeout;
		window.setTimeout = (fn, millis) => millis === 500 ? plainTimeout(() => held.push(fn)) : plainTimeout(fn, millis)`)
	return func() { c.eval(`window.setTimeout = plainTimeout; held.forEach(fn => fn())`) }
}

// click clicks on an element with the mouse. count is 2 for the second click of a double click.
func (c *chromium) click(selector, text string, count int) {
	c.t.Helper()
	c.sees(selector, text)
	at := c.eval(`const e = all(%s, %s)[0]; e.scrollIntoView(); const r = e.getBoundingClientRect(); [r.x + r.width / 2, r.y + r.height / 2]`, selector, text).([]any)
	for _, event := range []string{"mousePressed", "mouseReleased"} {
		c.call("Input.dispatchMouseEvent", `{"type":%s,"x":%s,"y":%s,"button":"left","clickCount":%s}`, event, at[0], at[1], count)
	}
}

// tick ticks the box in the row that shows a text.
func (c *chromium) tick(list, text string) {
	c.t.Helper()
	c.until(`all(%s, %s).some(row => { row.querySelector('input').click(); return true })`, list+" tbody", text)
	c.eval(`new Promise(requestAnimationFrame)`)
}

// asked returns the one question that the page asks next.
func (c *chromium) asked() string {
	c.t.Helper()
	for end := time.Now().Add(browserPatience); len(c.questions) == 0; {
		require.True(c.t, time.Now().Before(end), "the page asks nothing")
		c.eval(`new Promise(requestAnimationFrame)`)
	}
	require.Len(c.t, c.questions, 1)
	question := c.questions[0]
	c.questions = nil
	return question
}

// countPosts makes the page count its requests to a route in window.posts.
func (c *chromium) countPosts(route string) {
	c.eval(`const plain = fetch; window.posts = 0; window.fetch = (url, options) => { posts += url.includes(%s); return plain(url, options) }`, "/api/"+route)
}

func (s *consoleStage) recordsIn(topic string) int64 {
	ends, err := s.client.ListOffsets(s.t.Context(), topic, mq.OffsetLatest)
	require.NoError(s.t, err)
	return ends[0].Offset
}

func (s *consoleStage) testSettingAsks(t *testing.T) {
	spec := mq.TopicSpec{Name: "users", Configs: map[string]string{"cleanup.policy": "compact", "retention.ms": "604800000"}}
	require.NoError(t, s.client.CreateTopic(t.Context(), spec))
	before, err := s.client.DescribeTopicConfigs(t.Context(), "users")
	require.NoError(t, err)
	s.visit("topic", "users")
	s.use("summary", "Settings")
	s.sees(".facts dd", "compact")

	s.countPosts("setting")
	s.submit("Change a setting", "Set", nil)
	require.Equal(t, "", s.eval(`all('[name=setting]')[0].value`))
	require.Empty(t, s.eval(`posts`), "the untouched form is sent")

	s.declines = true
	s.submit("Change a setting", "Set", map[string]string{"setting": "retention.ms", "content": "7"})
	require.Contains(t, s.asked(), "retention.ms of users from 604800000 (7 days) to 7 (7 milliseconds)? The brokers delete")
	s.submit("Change a setting", "Set", map[string]string{"setting": "retention.bytes", "content": "2048"})
	require.Contains(t, s.asked(), "from -1 (no limit) to 2048 (2.0 KiB)?")
	s.submit("Change a setting", "Back to the default", map[string]string{"setting": "cleanup.policy"})
	require.Contains(t, s.asked(), "from compact to its default, delete?")
	s.focus("form button", "Set")
	after, err := s.client.DescribeTopicConfigs(t.Context(), "users")
	require.NoError(t, err)
	require.Equal(t, before, after)

	s.declines = false
	s.submit("Change a setting", "Set", map[string]string{"setting": "retention.ms", "content": "5400000"})
	require.Contains(t, s.asked(), "(1.5 hours)")
	s.sees(".facts dd", "5400000", "set")
}

func (s *consoleStage) testHiddenTicks(t *testing.T) {
	const jobs = 60 // more than a page
	q, err := s.client.NewQueue(mq.JobQueue("ticks"))
	require.NoError(t, err)
	defer q.Close()
	for i := range jobs {
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: fmt.Sprintf("job %d.", i)}))
	}
	fail := func(n int, wait time.Duration) {
		for m, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, m.Settle(t.Context(), mq.RetryAfter(wait+time.Duration(m.Offset)*time.Minute, errors.New("busy"))))
			n--
			if n == 0 {
				break
			}
		}
	}
	fail(jobs, time.Hour)

	const retries = "[aria-label='Retrying']"
	s.visit("queue", "ticks")
	s.sees(retries, "1–50 of 60")
	s.tick(retries, "job 0.")
	s.use("button", "Retry chosen now")
	require.Equal(t, "Retry 1 message now?\nticks:0-0, ID \"job 0.\"", s.asked())
	s.sees(retries+" .good", "Made 1 message ready")
	s.sees(retries, "of 59")
	fail(1, 5*time.Hour)
	s.sees(retries, "of 60")

	s.tick(retries, "job 1.") // it keeps its tick on the other page
	s.use(retries+" button", "Next")
	s.sees(retries+" tbody", "job 0.")
	require.Empty(t, s.eval(`all('input:checked').length`))
	s.tick(retries, "job 55.")
	s.use(retries+" button", "Cancel these (2)")
	require.Equal(t, "Cancel 2 messages?\nticks:0-1, ID \"job 1.\"\nticks:0-55, ID \"job 55.\"", s.asked())
	s.sees(retries, "Cancelled 2 messages", "of 58", "job 0.")
}

func (s *consoleStage) testDoubleClicks(t *testing.T) {
	s.create("clicks")
	s.visit("topic", "clicks")
	s.use(".produce summary", "")
	s.countPosts("produce")
	release := s.holdTimers()
	s.click(".produce button", "Produce", 1)
	s.sees(".produce .good", "offset 0")
	s.click(".produce button", "Produce", 2)
	release()
	require.EqualValues(t, 1, s.eval(`posts`))
	s.focus(".produce button", "")
	s.call("Input.dispatchKeyEvent", `{"type":"keyDown","key":"Enter","windowsVirtualKeyCode":13,"text":"\r","autoRepeat":true}`)
	require.EqualValues(t, 1, s.eval(`posts`), "a held key")
	s.use(".produce button", "")
	s.sees(".produce .good", "offset 1")

	if *secured {
		return // the console has no brokers in its process
	}
	const buttons = "[aria-label='Broker 1'] button"
	s.press("4")
	s.use(buttons, "Kill")
	s.focus(buttons, "Restart")
	s.countPosts("fault")
	release = s.holdTimers()
	s.click(buttons, "Restart", 1)
	s.click(buttons, "Kill", 2) // it has taken the place of Restart
	release()
	require.EqualValues(t, 1, s.eval(`posts`))
	require.NoError(t, s.cluster.Ready(t.Context()))
}

func (s *consoleStage) testTopicCreatedAgain(t *testing.T) {
	s.create("again")
	var old []*mq.Record
	for range 120 {
		old = append(old, &mq.Record{Topic: "again", Value: []byte("old")})
	}
	s.produce(old...)
	s.visit("topic", "again")
	recreate := func(value string) {
		require.NoError(t, s.client.DeleteTopics(t.Context(), "again"))
		s.create("again")
		s.produce(&mq.Record{Topic: "again", Value: []byte(value)})
		s.until(`all('.record').length === 1 && all('.record', %s).length === 1`, value)
	}
	s.until(`all('.record').length === 100`)
	recreate("second")
	s.use("[role=search] button", "Search")
	s.sees("[aria-label=Records]", "Page 1", "second")
	recreate("third")
}

// testLostResponse has a server close the connection after a write, as its WriteTimeout does behind a middleware.
func (s *consoleStage) testLostResponse(t *testing.T) {
	cfg := s.consoleConfig()
	cfg.Password = "sesame"
	page, err := console.New(cfg)
	require.NoError(t, err)
	var writes atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/produce") && writes.Add(1) == 1 {
			page.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		page.ServeHTTP(w, r)
	}))
	defer server.Close()
	defer page.Close()

	s.create("lost")
	s.open("http://viewer:sesame@" + server.Listener.Addr().String() + "/#topic?name=lost")
	s.use(".produce summary", "")
	s.use(".produce button", "")
	s.sees(".produce .bad", "may have taken effect")
	require.EqualValues(t, 1, s.recordsIn("lost"))
}

// testDrafts has the page return to a console that knows nothing yet, as one does after 15 s without a viewer.
func (s *consoleStage) testDrafts(t *testing.T) {
	var current atomic.Pointer[console.Handler]
	replaceConsole := func() {
		cfg := s.consoleConfig()
		cfg.Password = "sesame"
		page, err := console.New(cfg)
		require.NoError(t, err)
		if old := current.Swap(page); old != nil {
			require.NoError(t, old.Close())
		}
	}
	replaceConsole()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { current.Load().ServeHTTP(w, r) }))
	defer server.Close()
	defer func() { _ = current.Load().Close() }()

	s.create("drafts")
	s.open("http://viewer:sesame@" + server.Listener.Addr().String() + "/#topic?name=drafts")
	s.use("summary", "Settings")
	s.until(`all('[name=setting]').some(e => (e.value = 'retention.ms') === e.value)`)
	s.use(".produce summary", "")
	for _, name := range []string{"content", "text", "value"} {
		s.fill("[name="+name+"]", "my "+name)
	}
	const drafts = `all('[name=setting], [name=content], [name=text], [name=value]').filter(e => e.checkVisibility()).map(e => e.value).join()`
	const typed = "my value,my text,retention.ms,my content"

	s.hide(true)
	replaceConsole()
	s.produce(&mq.Record{Topic: "drafts"})
	s.hide(false)
	s.sees(".heading", "1 record")
	require.Equal(t, typed, s.eval(drafts))
	require.Equal(t, "value", s.eval(`document.activeElement.name`))

	require.NoError(t, s.client.DeleteTopics(t.Context(), "drafts"))
	s.sees("main", "There is no such topic")
	s.create("drafts")
	s.sees(".heading", "0 records")
	require.Equal(t, typed, s.eval(drafts))
}

// testSlowStream has a link so slow that the page asks for connections again before a stream's first event arrives.
func (s *consoleStage) testSlowStream(t *testing.T) {
	s.sees(".bar", "live")
	dropped := s.eval(`(async () => {
		const { follow } = await import('./assets/api.js');
		const plain = fetch;
		const stream = await new Promise(resolve => {
			window.fetch = (url, options) => url.includes('/api/slow') ? new Promise(() => resolve(options.signal)) : plain(url, options);
			follow('slow', {}, new AbortController().signal, () => {}, () => {});
		});
		await new Promise(resolve => {
			window.lastToHear = new BroadcastChannel('streams'); // channels hear a message in the order of their creation
			lastToHear.onmessage = resolve;
			new BroadcastChannel('streams').postMessage('drop');
		});
		return stream.aborted;
	})()`)
	require.Equal(t, false, dropped)
}

// testManyPages opens as many pages as the browser has connections.
func (s *consoleStage) testManyPages(t *testing.T) {
	s.create("pages")
	first := s.session
	for range 5 {
		s.openPage()
		s.open(s.url + "#topic?name=pages")
		s.sees("[aria-label=Records]", "No records yet")
	}
	s.session = first
	s.visit("topic", "pages")
	s.use(".produce summary", "")
	s.use(".produce button", "")
	s.sees(".produce .good", "offset 0")
	s.sees(".record", "0 / 0")
}
