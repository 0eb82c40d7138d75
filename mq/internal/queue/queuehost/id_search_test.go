package queuehost

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

func TestIDSearchFreesOnlyWhatEveryLeaderHasRuledOut(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.DuplicateWindow = time.Minute.Milliseconds() })
		t.send(job("free"), job("waits"), job("unread"), job("arrives"))
		require.Equal(t, "free waits unread arrives", t.member("q", "m").fetch(9))
		t.send(job("unread"))
		t.sendDelayed(delayed("waits", 24*time.Hour), delayed("arrives", 2*time.Second))
		t.SetISR(delay.Topic, 0, other)

		search := func() *sharepartition.Unrepeatable {
			p := t.s.livePartitions()[0]
			p.mu.Lock()
			begun := p.mu.core.BeginIDSearch(t.s.now() + time.Hour.Milliseconds())
			p.mu.Unlock()
			return t.s.runIDSearch(&ledPartition{Part: t.part(), topic: "jobs", log: t.logs["jobs"]}, begun)
		}
		t.otherIsDown.Store(true)
		time.AfterFunc(3*time.Second, func() { t.otherIsDown.Store(false) })
		require.Equal(t, &sharepartition.Unrepeatable{From: 4, Offsets: intervals.Of(0, 1)}, search())

		t.otherIsDown.Store(true)
		require.Nil(t, search())
	})
}

func TestDelayedMessageIsOnlyHiddenUnlessItsReadersAreKnown(t *testing.T) {
	for name, c := range map[string]struct {
		deletable []string
		isDown    bool
		want      string
	}{
		"known":           {deletable: []string{"jobs"}},
		"without a right": {want: "a"},
		"no response":     {deletable: []string{"jobs"}, isDown: true, want: "a"},
	} {
		withCluster(t, other, func(t *fakeCluster) {
			t.configureTopic("jobs", share.KeyOwned, "true")
			t.configureTopic("jobs", share.KeyDeleteFinished, "true")
			t.declare("audit", func(*share.Settings) {})
			t.sendDelayed(delayed("a", time.Minute))
			t.otherIsDown.Store(c.isDown)
			for _, queue := range []queueadmin.Name{"q", "audit"} {
				purge := queueadmin.Queue{Name: queue, Topics: []string{"jobs"}, Deletable: c.deletable}
				results := t.s.Manage(t.Context(), &queueadmin.Request{Op: queueadmin.PurgeDelayed, Queues: []queueadmin.Queue{purge}}, fakeRights{})
				require.EqualValues(t, 1, results[0].Parts[0].Changed, name)
			}
			elapse(2 * time.Minute)
			require.Equal(t, c.want, t.valuesIn("jobs"), name)
		})
	}
}
