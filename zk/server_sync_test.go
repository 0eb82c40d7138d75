package zk_test

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// Syncs that arrive together share one question to the leader. One that arrives while the question is under way must
// not: the leader may have committed more since it answered.
func TestSyncsShareARound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t)
		follower := e.Leader()%3 + 1
		w := newSession(t, e, follower)
		const roundTrip = 10 * time.Millisecond
		e.Memory.Delay(zktest.Host(e.Leader()), zktest.Host(follower), roundTrip/2)
		sync, begin := request(1, jute.OpSync, &jute.SyncResponse{Path: "/"}), time.Now()
		w.raw(bytes.Repeat(sync, 3))
		synctest.Wait()
		w.raw(sync)
		for _, rounds := range []time.Duration{1, 1, 1, 2} {
			h, _ := w.reply()
			require.Equal(t, jute.CodeOK, h.Err)
			require.Equal(t, rounds*roundTrip, time.Since(begin))
		}
	})
}
