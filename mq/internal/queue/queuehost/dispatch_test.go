package queuehost

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func TestDispatcherWakesOnlyTheGroupsThatWantARecord(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		var members []*fakeMember
		for _, subject := range []string{"a.1", "a.*", "b", "c", "d", "e", "f", "g.*"} {
			t.declare(subject, func(set *share.Settings) { set.Filter.Subjects = []string{subject} })
			m := t.member(subject, "m")
			require.Empty(t, m.fetch(1))
			members = append(members, m)
		}
		var waiting []backend.ShareExchange
		for _, m := range members {
			x := m.begin(backend.ShareRequest{Records: 9})
			x.Fetch(1)
			waiting = append(waiting, x)
		}

		t.send(job("none", share.HeaderSubject, "z"), job("both", share.HeaderSubject, "a.1"))
		synctest.Wait()
		for _, m := range members {
			require.Equal(t, m.group[0] == 'a', len(m.last.Waiter.Woken()) > 0, m.group)
		}
		for i, m := range members[:2] {
			require.Equal(t, "both", t.valuesOf(m.finish(waiting[i]).Records))
		}
	})
}

func TestSleepingGroupFollowsItsKeyPattern(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		keyed := func(key string) message { return message{key: []byte(key), value: []byte(key)} }
		t.declare("q", func(set *share.Settings) { set.KeyPattern = "a/+" })
		m := t.member("q", "m")
		require.Empty(t, m.fetch(9))
		t.send(keyed("b/1"))
		require.Empty(t, m.fetch(9))
		t.send(keyed("b/2"), keyed("a/1"))
		require.Equal(t, "a/1", m.fetch(9))
		require.Empty(t, m.fetch(9))

		t.declare("q", func(set *share.Settings) { set.KeyPattern = "b/+" })
		t.send(keyed("b/3"))
		require.Equal(t, "b/3", m.fetch(9))
	})
}
