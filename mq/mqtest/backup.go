package mqtest

import (
	"cmp"
	"os"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// StartFrom is Start with the contents of a backup, as vivarium backup writes it:
//
//	c := mqtest.StartFrom(t, "testdata/shop.backup")
//
// So that a fixture does not expire, records and positions are kept however old they are, unless the configuration or
// a topic's own settings say otherwise.
func StartFrom(t testing.TB, file string, cfg ...mq.ClusterConfig) *Cluster {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatalf("mqtest: %v", err)
	}
	defer f.Close()
	c, opts := configOf(cfg)
	const century = 100 * 365 * 24 * time.Hour
	c.Backup = f
	c.Broker.LogRetention = cmp.Or(c.Broker.LogRetention, -1)
	c.Broker.OffsetsRetention = cmp.Or(c.Broker.OffsetsRetention, century)
	return startForTest(t, c, opts)
}
