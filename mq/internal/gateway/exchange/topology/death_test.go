package topology

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

func TestDeathsAreCountedByQueueAndReason(t *testing.T) {
	var headers amqpfield.Table
	for i, step := range []struct {
		queue, reason string
		deaths        []string
		cyclesInA     bool
	}{
		{"a", Expired, []string{"a expired 1"}, true},
		{"a", Rejected, []string{"a rejected 1", "a expired 1"}, false},
		{"b", Expired, []string{"b expired 1", "a rejected 1", "a expired 1"}, false},
		{"a", Expired, []string{"a expired 2", "b expired 1", "a rejected 1"}, true},
	} {
		headers = Death{Queue: step.queue, Reason: step.reason}.Record(headers, i > 0)
		var deaths []string
		for _, death := range deathsOf(headers) {
			queue, reason := queueAndReason(death)
			entry, _ := death.Table()
			field, _ := entry.Get("count")
			count, _ := field.Int()
			deaths = append(deaths, fmt.Sprintf("%s %s %d", queue, reason, count))
		}
		require.Equal(t, step.deaths, deaths)
		require.Equal(t, step.cyclesInA, Cycles(headers, "a"), deaths)
	}
}
