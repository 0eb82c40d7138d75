package console

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
)

// These tests check that the page neither misleads the viewer nor gives the password away.

func TestConsoleDoesNotMislead(t *testing.T) {
	s := newConsoleStage(t, startChromium(t), 1)
	s.run(t, "copied addresses", s.url, s.testCopiedAddresses)
	s.run(t, "a pointer on a box", s.url, s.testPointerOnABox)
	s.run(t, "a new password", s.url, s.testNewPassword)
}

func (s *consoleStage) testCopiedAddresses(t *testing.T) {
	s.create("copied")
	s.open(s.url + "#topic?name=copied")
	s.sees("h1", "copied")
	require.NotContains(t, s.eval(`[document.URL, ...all('a').map(a => a.href)].join()`), "sesame")
	require.NotContains(t, s.address(), "sesame")
}

func (s *consoleStage) testPointerOnABox(t *testing.T) {
	q, err := s.client.NewQueue(mq.JobQueue("aimed"))
	require.NoError(t, err)
	defer q.Close()
	kill := func(id string) {
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: id}))
		for m, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, m.Settle(t.Context(), mq.Reject(nil)))
			break
		}
	}
	kill("first")
	kill("second")

	const letters = "[aria-label='Dead letters']"
	s.visit("queue", "aimed")
	s.sees(letters+" tbody", "second")
	at := s.eval(`const box = all(%s, 'first')[0].querySelector('input'); box.scrollIntoView({block: 'center'});
		const r = box.getBoundingClientRect(); [r.x + r.width / 2, r.y + r.height / 2]`, letters+" tbody").([]any)
	s.call("Input.dispatchMouseEvent", `{"type":"mouseMoved","x":%s,"y":%s}`, at[0], at[1])
	s.sees(".mode", "held")

	s.eval(`const parse = JSON.parse; JSON.parse = text => { window.arrived ||= text.includes('third'); return parse(text) }`)
	kill("third")
	s.until(`window.arrived`)
	s.eval(`new Promise(requestAnimationFrame)`)
	for _, event := range []string{"mousePressed", "mouseReleased"} {
		s.call("Input.dispatchMouseEvent", `{"type":%s,"x":%s,"y":%s,"button":"left","clickCount":1}`, event, at[0], at[1])
	}

	s.call("Input.dispatchMouseEvent", `{"type":"mouseMoved","x":1,"y":1}`)
	s.sees(letters+" tbody", "third")
	s.use("button", "Drop chosen (1)")
	require.Equal(t, "Drop 1 dead letter?\n0-0, ID \"first\"", s.asked())
	s.until(`all(%s).length === 2 && all(%s, 'first').length === 0`, letters+" tbody", letters+" tbody")
}

func (s *consoleStage) testNewPassword(t *testing.T) {
	var serving atomic.Pointer[console.Handler]
	serve := func(password string) {
		cfg := s.consoleConfig()
		cfg.Password = password
		page, err := console.New(cfg)
		require.NoError(t, err)
		if old := serving.Swap(page); old != nil {
			require.NoError(t, old.Close())
		}
	}
	serve("old")
	var challenges atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		serving.Load().ServeHTTP(w, r)
		if w.Header().Get("WWW-Authenticate") != "" {
			challenges.Add(1)
		}
	}))
	defer server.Close()
	defer func() { require.NoError(t, serving.Load().Close()) }()
	address := func(password string) string {
		return fmt.Sprintf("http://viewer:%s@%s/", password, server.Listener.Addr())
	}

	s.open(address("old"))
	s.sees(".mode", "live")
	challenges.Store(0)
	serve("new")
	s.sees(".alerts", "password has changed", "new address")
	require.Zero(t, challenges.Load(), "each of them opens a dialog")

	s.open(address("new"))
	s.sees(".mode", "live")
}

func TestConsoleOpenedInAnOutage(t *testing.T) {
	if *secured {
		t.Skip("it kills brokers of this process")
	}
	s := newConsoleStage(t, startChromium(t), 3)
	s.t = t
	s.create("orders")
	s.produce(&mq.Record{Topic: "orders"})
	require.NoError(t, s.client.CommitOffsets(t.Context(), "billing", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "orders"}: {}}))
	q, err := s.client.NewQueue(mq.JobQueue("mail"))
	require.NoError(t, err)
	require.NoError(t, q.Declare(t.Context()))
	require.NoError(t, q.Send(t.Context(), &mq.Message{}))
	for id := range int32(3) {
		require.NoError(t, s.cluster.Kill(id+1))
	}
	require.NoError(t, s.cluster.Restart(t.Context(), 1))

	s.run(t, "one broker of three", s.url, func(t *testing.T) {
		s.sees(".alerts", "cannot be read now")
		s.sees(".tile", "Total lag", "–")
		require.NotContains(t, strings.ToLower(s.eval(`all('.mode')[0].innerText`).(string)), "live")
		s.visit("group", "billing")
		s.sees(".empty", "cannot be read now")
		s.visit("queue", "mail")
		s.sees(".tile", "Ready", "–")
		s.sees("[aria-label=Waiting]", "cannot be read now")
		require.Empty(t, s.eval(`all('main', '0 receivers')`))
		s.visit("group", "billing")

		require.NoError(t, s.cluster.Restart(t.Context(), 2))
		require.NoError(t, s.cluster.Restart(t.Context(), 3))
		s.sees(".tile", "Lag", "1")
		s.sees(".mode", "live")
	})
}
