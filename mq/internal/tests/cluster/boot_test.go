//go:build integration

package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/storage/mountid"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// relaxed is a cluster on disk whose topic t leaves its records to the page cache.
type relaxed struct {
	cfg     localcluster.Config
	records int
	log     bytes.Buffer // of the last start
}

// inRelaxed runs fn in a bubble with a cluster of n brokers that was closed, not shut down, after a few records were
// acknowledged.
func inRelaxed(t *testing.T, n int, fn func(ctx context.Context, t *testing.T, d *relaxed)) {
	if vfs.Boot(vfs.OS) == "" {
		t.Skip("this system does not say when it was started")
	}
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		d := &relaxed{cfg: localcluster.Config{Brokers: n, Servers: 1, DataDir: t.TempDir()}, records: 10}
		d.run(ctx, t, func(c *localcluster.Cluster, r *rawClient) {
			r.create("t", 1, int16(n), map[string]string{"flush.messages": "1000"})
			for i := range d.records {
				r.mustProduce("t", 0, -1, records(nil, fmt.Sprint(i)))
			}
		})
		fn(ctx, t, d)
	})
}

// run starts the cluster, and closes it after fn.
func (d *relaxed) run(ctx context.Context, t *testing.T, fn func(c *localcluster.Cluster, r *rawClient)) {
	t.Helper()
	d.log.Reset()
	cfg := d.cfg
	cfg.Logger = slog.New(slog.NewTextHandler(&d.log, nil))
	c, err := localcluster.Start(ctx, cfg)
	require.NoError(t, err)
	defer func() {
		if err := c.Close(); err != nil {
			t.Errorf("closing the cluster: %v", err)
		}
	}()
	r := newRawClient(ctx, t, c)
	defer r.close()
	fn(c, r)
}

// reboot makes what broker id has written be from before the machine was started.
func (d *relaxed) reboot(t *testing.T, id int32) {
	t.Helper()
	name := filepath.Join(d.cfg.DataDir, datadir.BrokerName(id), bootFile)
	was, err := os.ReadFile(name)
	require.NoError(t, err)
	require.Equal(t, vfs.Boot(vfs.OS), string(was))
	require.NoError(t, os.WriteFile(name, []byte("another boot"), 0o600))
}

// whole waits until the partition has a leader, and compares what it has with what was acknowledged.
func (d *relaxed) whole(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
	t.Helper()
	testwait.Until(t, "the partition has a leader", func() bool { return c.Leader("t", 0) > 0 })
	r.mustProduce("t", 0, -1, records(nil, fmt.Sprint(d.records)))
	d.records++
	got := r.readAll(c.Leader("t", 0), "t", 0)
	require.Len(t, got, d.records)
	for i := range d.records {
		require.Equal(t, fmt.Sprint(i), got[int64(i)])
	}
}

// What was written to the page cache is there after a process died: its partitions have leaders again, with everything.
func TestRelaxedTopicsSurviveTheProcess(t *testing.T) {
	for _, n := range []int{1, 3} {
		t.Run(fmt.Sprint(n, " brokers"), func(t *testing.T) {
			inRelaxed(t, n, func(ctx context.Context, t *testing.T, d *relaxed) {
				for range 2 {
					d.run(ctx, t, func(c *localcluster.Cluster, r *rawClient) {
						d.whole(ctx, t, c, r)
						testwait.Until(t, "all are in sync", func() bool { return len(c.InSync("t", 0)) == n })
					})
					require.NotContains(t, d.log.String(), "may have lost records")
				}
			})
		})
	}
}

// R9: when all machines went down nobody leads until a person says so, and the log says how.
func TestRelaxedTopicsWaitAfterTheMachine(t *testing.T) {
	for _, n := range []int{1, 3} {
		t.Run(fmt.Sprint(n, " brokers"), func(t *testing.T) {
			inRelaxed(t, n, func(ctx context.Context, t *testing.T, d *relaxed) {
				for id := range n {
					d.reboot(t, int32(id+1))
				}
				for range 2 { // another death of the process does not make it forget
					d.run(ctx, t, func(c *localcluster.Cluster, _ *rawClient) {
						synctest.Wait()
						require.Equal(t, int32(-1), c.Leader("t", 0))
						require.Len(t, c.InSync("t", 0), 1)
					})
					require.Contains(t, d.log.String(), "a partition is offline")
					require.Contains(t, d.log.String(), "run vivarium elect -type unclean t 0 (before -type, add -server HOST:PORT")
				}
				d.run(ctx, t, func(c *localcluster.Cluster, r *rawClient) {
					r.electUnclean("t", 0)
					d.whole(ctx, t, c, r)
				})
			})
		})
	}
}

// R9: a machine that went down alone gets from the others what it lacks.
func TestRelaxedReplicaLeavesAfterItsMachine(t *testing.T) {
	inRelaxed(t, 3, func(ctx context.Context, t *testing.T, d *relaxed) {
		d.reboot(t, 1)
		d.run(ctx, t, func(c *localcluster.Cluster, r *rawClient) {
			d.whole(ctx, t, c, r)
			testwait.Until(t, "all are in sync", func() bool { return len(c.InSync("t", 0)) == 3 })
			sameLogs(t, ctx, c, "t", 0)
		})
		require.Contains(t, d.log.String(), "copies what it lacks from the others")
		require.NotContains(t, d.log.String(), "a partition is offline")
	})
}

// The page cache does not count after the disk has failed, nor where nothing says which boot it is from, as in
// directories of earlier versions.
func TestRelaxedTopicsWaitWhenNothingIsKnown(t *testing.T) {
	for name, lose := range map[string]func(t *testing.T, ctx context.Context, d *relaxed){
		"failed disk": func(t *testing.T, ctx context.Context, d *relaxed) {
			d.run(ctx, t, func(c *localcluster.Cluster, _ *rawClient) {
				c.Broker(1).ReplicaHost().OfTopic("t")[0].Fail(errors.New("disk on fire"))
			})
		},
		"no note": func(t *testing.T, _ context.Context, d *relaxed) {
			require.NoError(t, os.Remove(filepath.Join(d.cfg.DataDir, datadir.BrokerName(1), bootFile)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inRelaxed(t, 1, func(ctx context.Context, t *testing.T, d *relaxed) {
				lose(t, ctx, d)
				d.run(ctx, t, func(c *localcluster.Cluster, _ *rawClient) {
					synctest.Wait()
					require.Equal(t, int32(-1), c.Leader("t", 0))
				})
				require.Contains(t, d.log.String(), "a partition is offline")
			})
		})
	}
}

// A broker in memory that is killed leaves what a machine does that lost power; one that is closed leaves what a
// process does.
func TestRelaxedTopicsInMemory(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		r := newRawClient(ctx, t, c)
		r.create("t", 1, 1, map[string]string{"flush.messages": "1000"})
		r.mustProduce("t", 0, -1, records(nil, "a"))
		r.close()
		require.NoError(t, c.Broker(1).Close())
		require.NoError(t, c.Stop(ctx, 1)) // it has ended: the cluster forgets it
		require.NoError(t, c.Restart(ctx, 1))
		r.mustProduce("t", 0, -1, records(nil, "b"))
		require.Len(t, r.readAll(1, "t", 0), 2)
		r.close()
		require.NoError(t, c.Kill(1))
		require.NoError(t, c.Restart(ctx, 1))
		synctest.Wait()
		require.Equal(t, int32(-1), c.Leader("t", 0))
	})
}

// The page cache ends with the mount of its file system. Earlier releases do not note the mount, which is no reason to
// wait.
func TestRelaxedTopicsWaitAfterAnotherMount(t *testing.T) {
	inRelaxed(t, 1, func(ctx context.Context, t *testing.T, d *relaxed) {
		name := filepath.Join(d.cfg.DataDir, datadir.BrokerName(1), mountFile)
		require.NoError(t, os.RemoveAll(name))
		d.run(ctx, t, func(c *localcluster.Cluster, r *rawClient) { d.whole(ctx, t, c, r) })
		noted, _ := os.ReadFile(name)
		require.Equal(t, mountid.ID(d.cfg.DataDir), string(noted))
		require.NoError(t, os.WriteFile(name, []byte("another mount"), 0o600))
		d.run(ctx, t, func(c *localcluster.Cluster, _ *rawClient) {
			synctest.Wait()
			require.Equal(t, int32(-1), c.Leader("t", 0))
		})
		require.Contains(t, d.log.String(), "a partition is offline")
	})
}

// A disk that takes no writes takes no note of that either. The partition's state keeps it.
func TestFailureIsNotedOutsideTheFailedDisk(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		var gone atomic.Bool
		disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if gone.Load() && strings.Contains(op.Name, datadir.BrokerName(1)) {
				return errors.New("the volume is gone")
			}
			return nil
		})
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, DataDir: "data", FS: disk})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 1, map[string]string{"flush.messages": "1000"})
		r.mustProduce("t", 0, -1, records(nil, "a"))
		gone.Store(true)
		refused, err := r.produce(1, "t", 0, -1, records(nil, "b"))
		require.NoError(t, err)
		require.NotZero(t, refused.ErrorCode)
		testwait.Until(t, "the replica is suspect", func() bool { return len(c.Broker(1).View().Image().Partition("t", 0).State.Untrusted) == 1 })
		_ = c.Kill(1) // which reports the disk
		gone.Store(false)
		require.NoError(t, c.Restart(ctx, 1))
		synctest.Wait()
		require.Equal(t, int32(-1), c.Leader("t", 0))
		r.close()
		clear(r.conns)
		testwait.Until(t, "the replica is back", func() bool { return len(c.Broker(1).View().Image().Partition("t", 0).State.Offline) == 0 })
		r.electUnclean("t", 0)
		require.Equal(t, int32(1), c.Leader("t", 0))
	})
}
