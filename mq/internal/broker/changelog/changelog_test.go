package changelog

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata/metadatatest"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// follow returns a function that shows a broker's log the cluster's newest image, and returns the lines that it writes.
func follow(t *testing.T, c *metadatatest.Cluster, self int32) func() string {
	var out testlog.Buffer
	log, before := New(self, out.Logger()), c.Image()
	log.ImageChanged(nil, before, nil)
	return func() string {
		img := c.Image()
		log.ImageChanged(before, img, img.TopicNames())
		before = img
		log.write(t.Context())
		return out.Take()
	}
}

func TestOnlyTheControllerLogsOneLineForATopic(t *testing.T) {
	c := metadatatest.New(t, 1, 2)
	c.AddTopic("t", 6, 1, 2)
	first, second := follow(t, c, 1), follow(t, c, 2)
	for _, index := range []int32{0, 1, 2, 5} {
		c.SetISR("t", index, 1)
	}

	lines := first()
	require.Contains(t, lines, `msg="the ISR shrank" topic=t partitions=4 which=0-2,5 left=2`)
	require.Equal(t, 1, strings.Count(lines, "\n"))
	require.Empty(t, second())
}

func TestNextControllerReportsTheLossOfTheLast(t *testing.T) {
	c := metadatatest.New(t, 1, 2)
	logged := follow(t, c, 2)
	c.Remove(zklayout.BrokerPath(1))
	require.Empty(t, logged())

	c.SetController(2)
	require.Contains(t, logged(), `msg="a broker left" id=1`)
}
