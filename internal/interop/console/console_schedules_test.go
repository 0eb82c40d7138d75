package console

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// These tests check that schedules and the far ends of long lists can be reached, and that a tap or a tick stays on its
// message.

const (
	findCard      = "[aria-label='Find a message']"
	lettersCard   = "[aria-label='Dead letters']"
	schedulesCard = "[aria-label='Schedules']"
)

func TestConsoleReachesEveryMessage(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	s.run(t, "a key with a schedule", s.url, s.testKeyWithSchedule)
	s.run(t, "a schedule behind delayed jobs", s.url, s.testScheduleBehindDelayedJobs)
	s.run(t, "a key with many jobs", s.url, s.testKeyWithManyJobs)
	s.run(t, "a tick beyond the list", s.url, s.testTickBeyondTheList)
	s.run(t, "a tick of a deleted queue", s.url, s.testTickOfADeletedQueue)
	s.run(t, "a touch screen", s.url, s.testTouchScreen)
}

func (s *consoleStage) declare(cfg mq.QueueConfig) *mq.Queue {
	q, err := s.client.NewQueue(cfg)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = q.Close() })
	require.NoError(s.t, q.Declare(s.t.Context()))
	return q
}

// numbered returns n copies of a message, whose IDs end in a number and a full stop.
func numbered(n int, m mq.Message) (all []*mq.Message) {
	for i := range n {
		job := m
		job.ID = fmt.Sprintf("%s %d.", m.ID, i)
		all = append(all, &job)
	}
	return all
}

// deadLetter sends jobs to a queue that has no others ready, and rejects them.
func (s *consoleStage) deadLetter(q *mq.Queue, jobs ...*mq.Message) {
	require.NoError(s.t, q.Send(s.t.Context(), jobs...))
	left := len(jobs)
	for m, err := range q.Messages(s.t.Context()) {
		require.NoError(s.t, err)
		require.NoError(s.t, m.Settle(s.t.Context(), mq.Reject(nil)))
		left--
		if left == 0 {
			return
		}
	}
}

// yearly is a schedule whose next tick is months away, at 09:00 in a zone that is 3.5 hours behind the browser's.
func yearly() *mq.Schedule {
	month := (time.Now().Month()+5)%12 + 1
	return &mq.Schedule{Cron: fmt.Sprintf("0 9 1 %d *", month), Zone: "Asia/Kolkata"}
}

func (s *consoleStage) testKeyWithSchedule(t *testing.T) {
	billing := s.declare(mq.EventQueue("billing", "accounts"))
	audit := s.declare(mq.EventQueue("audit", "accounts"))
	require.NoError(t, billing.Send(t.Context(), &mq.Message{ID: "invoice", Key: []byte{0, 0xff}, Repeat: yearly()}))
	schedulesOfAudit := func() int64 {
		info, err := audit.Info(t.Context())
		require.NoError(t, err)
		return info.Schedules
	}

	s.visit("queue", "billing")
	s.declines = true
	s.submit("Find by ID", "Find", map[string]string{"message": "invoice"})
	s.sees(findCard+" tr", "schedule", "hex 00ff")
	s.use("button", "Cancel by ID")
	require.Contains(t, s.asked(), "This ends 1 schedule for all readers")
	require.EqualValues(t, 1, schedulesOfAudit())

	s.declines = false
	s.submit("Find by key", "Find", map[string]string{"message": "00ff", "messageAs": "hex"})
	s.sees(findCard, "with the key 00ff (hex): 1 schedule", "As of")
	s.sees(findCard+" tr", "schedule", "invoice", yearly().String(), "12:30:00 GMT+9")
	s.sound()
	s.use("button", "Cancel by key")
	require.Contains(t, s.asked(), "This ends 1 schedule for all readers")
	s.sees(findCard, "Cancelled 1 message", "None.")
	require.Zero(t, schedulesOfAudit())
}

func (s *consoleStage) testScheduleBehindDelayedJobs(t *testing.T) {
	q := s.declare(mq.JobQueue("reports"))
	id := strings.Repeat("report-", 10)
	require.NoError(t, q.Send(t.Context(), numbered(250, mq.Message{ID: "job", Delay: time.Hour})...))
	require.NoError(t, q.Send(t.Context(), &mq.Message{ID: id, Repeat: yearly()}))

	s.press("2")
	s.sees("th", "Schedules")
	s.sees("tr", "reports", "\t250\t0\t1\t")
	s.use("td a", "reports")
	s.use(".tile button", "Schedules")
	s.until(`document.activeElement.ariaLabel === 'Schedules'`)
	s.sees(schedulesCard+" tr", id, yearly().String(), "12:30:00 GMT+9")
	s.sees("[aria-label='Delayed messages']", "200 of 250")
	s.sound()

	// A real tick takes up to a minute. For the page, it changes the schedule's two times.
	s.tick(schedulesCard, id)
	s.eval(`const parse = JSON.parse; JSON.parse = text => parse(text, (_, m) => m?.state === 'schedule' ? {...m, stored: '1', time: '4102444800000'} : m)`)
	s.sees(schedulesCard+" tr", "2100-01-01")
	s.use("button", "End chosen (1)")
	require.Regexp(t, `^End 1 schedule, for all readers of the topic\?\n\S+, ID "`+id[:60]+`"…$`, s.asked())
	s.sees(schedulesCard, "Ended 1 schedule", "has no schedule")
}

func (s *consoleStage) testKeyWithManyJobs(t *testing.T) {
	q := s.declare(mq.JobQueue("tenants"))
	key := []byte("acme")
	s.deadLetter(q, numbered(70, mq.Message{ID: "dead", Key: key})...)
	require.NoError(t, q.Send(t.Context(), numbered(250, mq.Message{ID: "late", Key: key, Delay: time.Hour})...))
	s.visit("queue", "tenants")
	s.sees(".tile", "Dead", "70")

	seen := map[any]bool{}
	readPage := func(footer string) {
		s.sees(findCard+" footer", footer)
		for _, id := range s.eval(`all(%s).map(e => e.innerText)`, findCard+" td:nth-child(2)").([]any) {
			seen[id] = true
		}
	}
	s.submit("Find by key", "Find", map[string]string{"message": "acme"})
	s.sees(findCard, "70 dead, 250 delayed")
	readPage("1–200 of 320")
	s.use(findCard+" button", "Next")
	readPage("201–320 of 320")
	require.Len(t, seen, 320)
	s.sound()

	s.submit("Find by key", "Find", nil)
	s.sees(findCard+" footer", "1–200 of 320")
	s.eval(`const e = all(%s)[0]; e.value = 'dead'; e.dispatchEvent(new Event('change'))`, "select[aria-label=State]")
	s.until(`all(%s).length === 70`, findCard+" tbody")
	s.use(findCard+" button", "Redrive (70)")
	require.Regexp(t, `(?s)^Send 70 dead letters back to the queue\?\n.*ID "dead \d+\.".*and 58 more$`, s.asked())
	s.sees(findCard, "Sent 70 messages back", "250 delayed, 70 ready", "1–200 of 320")

	_, err := q.CancelKey(t.Context(), "acme")
	require.NoError(t, err)
	s.use("button", "Search again")
	s.sees(findCard, "None.")
}

func (s *consoleStage) testTickBeyondTheList(t *testing.T) {
	q := s.declare(mq.JobQueue("flood"))
	s.deadLetter(q, &mq.Message{ID: "ticked"})
	s.visit("queue", "flood")
	s.tick(lettersCard, "ticked")
	s.deadLetter(q, numbered(210, mq.Message{ID: "later"})...)
	s.sees(lettersCard, "later 209.", "201 of 211")
	s.use("button", "Drop chosen (1)")
	require.Contains(t, s.asked(), `ID "ticked"`)
	s.sees(lettersCard, "Dropped 1 dead letter", "200 of 210")

	// An action in the card for searches may remove a ticked message.
	s.tick(lettersCard, "later 209.")
	s.submit("Find by ID", "Find", map[string]string{"message": "later 0."})
	s.use(findCard+" button", "Drop (1)")
	s.sees(findCard, "Dropped 1 dead letter")
	require.Empty(t, s.eval(`all('button', 'Drop chosen (').length`))
}

func (s *consoleStage) testTickOfADeletedQueue(t *testing.T) {
	q := s.declare(mq.JobQueue("renewed"))
	s.deadLetter(q, &mq.Message{ID: "ticked"})
	s.visit("queue", "renewed")
	s.tick(lettersCard, "ticked")

	s.hide(true)
	_, err := q.Delete(t.Context())
	require.NoError(t, err)
	s.deadLetter(s.declare(mq.JobQueue("renewed")), numbered(210, mq.Message{ID: "later"})...)
	s.hide(false)
	s.sees(lettersCard, "later 209.", "of 210")
	require.Empty(t, s.eval(`all('button', 'Drop chosen (').length`))
}

func (c *chromium) tap(at []any) {
	c.call("Input.dispatchTouchEvent", `{"type":"touchStart","touchPoints":[{"x":%s,"y":%s}]}`, at[0], at[1])
	c.call("Input.dispatchTouchEvent", `{"type":"touchEnd","touchPoints":[]}`)
}

// middleOf returns the place of an element in the window.
func (c *chromium) middleOf(selector, text string) []any {
	return c.eval(`const r = all(%s, %s)[0].getBoundingClientRect(); [r.x + r.width / 2, r.y + r.height / 2]`, selector, text).([]any)
}

func (s *consoleStage) testTouchScreen(t *testing.T) {
	q := s.declare(mq.JobQueue("tapped"))
	s.deadLetter(q, &mq.Message{ID: "first"}, &mq.Message{ID: "second"})
	s.call("Emulation.setTouchEmulationEnabled", `{"enabled":true}`)
	defer s.call("Emulation.setTouchEmulationEnabled", `{"enabled":false}`)
	s.resize(360)
	s.open(s.url + "?touch")
	s.visit("queue", "tapped")
	s.sees(lettersCard, "first", "second")
	s.sees(".mode", "live")

	s.eval(`all(%s)[0].scrollIntoView()`, lettersCard)
	s.sees(".held", "Held since")
	require.Less(t, s.middleOf(".held", "")[1], 50.0)
	require.Positive(t, s.middleOf(".held", "")[1], "the note has scrolled away")
	box := s.middleOf(lettersCard+" label", "0-0")

	// Another job dies between the viewer's look and the tap.
	s.eval(`const parse = JSON.parse; JSON.parse = text => { window.arrived ||= text.includes('third'); return parse(text) }`)
	s.deadLetter(q, &mq.Message{ID: "third"})
	s.until(`window.arrived`)
	s.eval(`new Promise(requestAnimationFrame)`)
	s.tap(box)
	s.sees("button", "Redrive chosen (1)")

	s.tap(s.middleOf(".held button", "Update"))
	s.sees(lettersCard, "third")
	s.sees(".held", "Held since")
	s.eval(`window.liveFrames = 0; const look = () => { liveFrames += all('.held').length === 0; requestAnimationFrame(look) }; look()`)
	s.tap(s.middleOf("button", "Redrive chosen (1)"))
	require.Equal(t, "Send 1 dead letter back to the queue?\n0-0, ID \"first\"", s.asked())
	s.sees(lettersCard, "Sent 1 message back")

	// The page shows the write in one frame, and is held again.
	s.until(`all(%s, 'first').length === 0`, lettersCard)
	s.sees(".held", "Held since")
	require.LessOrEqual(t, s.eval(`liveFrames`), 1.0)
}

func TestConsoleGreysOutOldFigures(t *testing.T) {
	if *secured {
		t.Skip("it kills a broker of this process")
	}
	s := newConsoleStage(t, startChromium(t), 1)
	s.run(t, "groups", s.url, func(t *testing.T) {
		s.declare(mq.JobQueue("mail"))
		s.press("3")
		s.sees("tr", "mail")
		const isGrey = `getComputedStyle(all('table')[0]).opacity < 1`
		require.Equal(t, false, s.eval(isGrey))
		require.NoError(t, s.cluster.Kill(1))
		s.sees("tr", "mail", "not known")
		require.Equal(t, true, s.eval(isGrey))
		require.Equal(t, "2 h 59 min", s.eval(`import('./assets/format.js').then(format => format.age(179 * 60_000))`))
	})
}
