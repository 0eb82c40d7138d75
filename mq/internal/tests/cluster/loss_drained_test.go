//go:build integration

package cluster

import (
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// drainedStage lets two replicas replace the offsets from 5 on with two records, and delete all. The third, which it
// returns, is down with the ten original records.
func drainedStage(t *testing.T, s lossStage) (stale int32) {
	lateStage(t, s)
	s.start(s.order[1])
	s.expect(5)
	s.mustProduce("t", 0, -1, records(nil, "x", "y"))
	p, code := s.c.Broker(s.serving()).ReplicaHost().Find("t", 0)
	require.Equal(t, kerr.None, code)
	_, code = p.DeleteRecords(7)
	require.Equal(t, kerr.None, code)
	pause(s.ctx, 5*time.Second)
	return s.order[2]
}

func (s lossStage) awaitAllInSync() {
	testwait.Until(s.t, "all replicas are in sync", func() bool { return s.serving() > 0 && len(s.c.InSync("t", 0)) == 3 })
}

func TestDrainedLogsBeatAStaleOne(t *testing.T) {
	for _, properties := range []map[string]string{nil, packing.Properties} {
		withLossStage(t, properties, func(t *testing.T, s lossStage) {
			stale := drainedStage(t, s)
			s.kill(s.order[:2]...)
			s.start(stale, s.order[0], s.order[1])
			s.awaitAllInSync()
			for offset := range int64(lossRecords) {
				require.Equal(t, fmt.Sprint(offset), s.setAside(stale)[offset])
			}

			s.kill(stale)
			s.start(stale)
			want := s.c.Broker(s.order[0]).ReplicaHost().All()[0].LogEnd()
			require.Positive(t, want.LeaderEpoch)
			require.Equal(t, want, s.c.Broker(stale).ReplicaHost().All()[0].LogEnd())
			require.EqualValues(t, 7, s.mustProduce("t", 0, -1, records(nil, "z")).BaseOffset)
		})
	}
}

func TestResetIsRetriedAfterAShortage(t *testing.T) {
	for _, shortage := range []error{syscall.ENOSPC, syscall.EMFILE} {
		withLossStage(t, nil, func(t *testing.T, s lossStage) {
			stale := drainedStage(t, s)
			var over atomic.Bool
			cfg := s.c.BrokerConfig(stale)
			cfg.FS = vfs.Inject(cfg.FS, func(op vfs.Op) error {
				if op.Kind == vfs.OpCreate && strings.HasPrefix(op.Name, s.dir) && !over.Load() {
					return shortage
				}
				return nil
			})
			b, err := broker.Start(s.ctx, cfg)
			require.NoError(t, err)
			defer b.Close()

			pause(s.ctx, 5*time.Second)
			require.Positive(t, s.count("following failed"))
			over.Store(true)
			s.awaitAllInSync()
			require.Zero(t, s.count("log failed"))
			files, err := cfg.FS.ReadDir("broker/" + setaside.DirName)
			require.NoError(t, err)
			require.Len(t, files, 1, "the records are set aside once")
		})
	}
}
