package queuehost

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func named(value string, wait time.Duration) message {
	m := delayed(value, wait)
	m.add(share.HeaderID, "name")
	m.add(share.HeaderReplace, "1")
	return m
}

func TestLastOfANameWinsAfterAnElection(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.sendDelayed(named("old", time.Minute), named("new", time.Hour))
		t.reelect(delay.Topic)
		elapse(2 * time.Hour)
		require.Equal(t, "new", t.valuesIn("jobs"))
	})
}
