package queuehost

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

func (c *fakeCluster) setRelease(broker int32, number release.Number) {
	c.Set(zklayout.IncarnationPath(broker), zklayout.EncodeIncarnation(zklayout.Incarnation{Features: zklayout.Features{Release: number}}))
}

func named(value string, wait time.Duration) message {
	m := delayed(value, wait)
	m.add(share.HeaderID, "name")
	m.add(share.HeaderReplace, "1")
	return m
}

func TestNamesWaitForTheLastBroker(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.setRelease(self, release.Replace)
		t.setRelease(other, release.Replace-1)
		refusal := t.s.CheckDelayed(0, t.batchOf(batch.NewSpec(), named("refused", time.Minute)), fakeRights{})
		require.Equal(t, delay.NamesUnsupported, refusal.Message)

		t.setRelease(other, release.Replace)
		t.sendDelayed(named("old", time.Minute), named("new", time.Hour))
		t.reelect(delay.Topic)
		elapse(2 * time.Hour)
		require.Equal(t, "new", t.valuesIn("jobs"))
	})
}
