package zk

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

func TestClosedClientStopsItsTimer(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fakeServers) {
		c, s := f.connect(ClientConfig{})
		c.Go(t.Context(), Op{}, func(OpResult) {}) // any callback sets the timer
		closeWith(c, s)
		synctest.Wait()
		require.False(t, c.delivery.mu.slow.timer.Stop(), "the timer was still set")
	})
}

func TestMultiResultsSurviveTheReuseOfTheirRequest(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fakeServers) {
		c, s := f.connect(ClientConfig{})
		read := func(text string) (results []OpResult) {
			wait := async(func() (err error) {
				results, err = c.MultiRead(t.Context(), GetOp("/x"), ChildrenOp("/x"))
				return err
			})
			s.replyTo(s.expect(jute.OpMultiRead), 1, &jute.MultiResponse{Results: []jute.OpResult{
				{Type: jute.OpGetData, Data: []byte(text)}, {Type: jute.OpGetChildren, Children: []string{text}},
			}})
			require.NoError(t, wait())
			return results
		}

		first := read("old")
		for range 10 {
			read("new")
		}
		require.Equal(t, []OpResult{{Path: "/x", Data: []byte("old")}, {Path: "/x", Children: []string{"old"}}}, first)
		closeWith(c, s)
	})
}
