package sharepartition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func TestAcceptDelay(t *testing.T) {
	for name, c := range map[string]struct {
		settings share.Settings
		locks    int
		saveTook int64
		later    bool
		want     uint8
	}{
		"a quick disk":  {locks: 25, saveTook: 200, want: 10},
		"a slow disk":   {saveTook: 20_000, want: 50},
		"memory":        {saveTook: 40},
		"no save":       {saveTook: 200, later: true},
		"many locks":    {locks: 26, saveTook: 200},
		"order by key":  {settings: share.Settings{Ordered: true}, saveTook: 200},
		"durable locks": {settings: share.Settings{DurableLocks: true}, saveTook: 200},
	} {
		c.settings.LocksMax = 100
		p := &Partition{settings: &c.settings, lockCount: c.locks, SavesAcceptsLater: c.later}
		notice := share.Notice{AcceptDelay: p.AcceptDelay(c.saveTook)}
		require.Equal(t, c.want, share.ParseNotice(notice.Encode()).AcceptDelay, name)
	}
}
