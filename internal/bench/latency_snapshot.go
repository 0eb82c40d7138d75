package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

const (
	snapshotZnodes     = 100_000
	snapshotZnodeBytes = 256
	// writesBetweenSnapshots makes each server save a snapshot about every four seconds of the load.
	writesBetweenSnapshots = 2000
	// afterSnapshot is left out of both subjects, since the server then removes older files.
	afterSnapshot = 200 * time.Millisecond
)

// snapshotRow measures 500 writes a second to three processes of vivarium zk. Its two subjects run the same load, and
// differ in the writes that they count.
func snapshotRow() Row {
	load := openLoad{durs: 12, burst: 1, gap: 2 * time.Millisecond, random: true}
	return Row{
		Name: "latency/snapshot-p99", Title: "zk writes beside 100,000 znodes, p99", Unit: "ms", Lower: true, Durs: load.durs,
		Subjects: []Subject{
			{Name: "while a server saves a snapshot", Role: Ours, Start: load.besideSnapshots(true)},
			{Name: "while none does", Role: Ceiling, Start: load.besideSnapshots(false)},
		},
	}
}

func (l openLoad) besideSnapshots(during bool) func(context.Context, *Env) (*Bench, error) {
	return func(ctx context.Context, env *Env) (*Bench, error) {
		ps, err := newProcesses(env)
		if err != nil {
			return nil, err
		}
		client, err := startZKProcesses(ctx, env, ps)
		if err != nil {
			return nil, errors.Join(err, ps.Close())
		}
		w := &writer{
			write: func(ctx context.Context, value []byte, done func(error)) {
				client.Go(ctx, zk.SetOp("/0", value, zk.AnyVersion), func(r zk.OpResult) { done(r.Err) })
			},
			close: func() error { return errors.Join(client.Close(), ps.Close()) },
		}
		if err := createZnodes(ctx, client, min(snapshotZnodes, int(env.BytesMax/snapshotZnodeBytes))); err != nil {
			return nil, errors.Join(err, w.close())
		}

		var savingAt time.Time // when a snapshot was last seen unfinished
		counts := func() bool {
			unfinished, _ := filepath.Glob(filepath.Join(ps.dir, "zk-?", "vivarium", "snapshot.*.tmp")) // the pattern is valid
			if len(unfinished) > 0 {
				savingAt = time.Now()
				return during
			}
			return !during && time.Since(savingAt) > afterSnapshot
		}
		return &Bench{Close: w.close, Run: func(ctx context.Context) (float64, error) {
			var took latencies
			for len(took) == 0 { // a short load may meet no snapshot
				var err error
				if took, err = l.run(ctx, w, time.Duration(l.durs)*env.Dur, counts); err != nil {
					return 0, err
				}
			}
			env.detail(took)
			return took.millis(p99), nil
		}}, nil
	}
}

// startZKProcesses starts an ensemble, and connects to it.
func startZKProcesses(ctx context.Context, env *Env, ps *processes) (*zk.Client, error) {
	if err := env.buildCommand(ctx); err != nil {
		return nil, err
	}
	addrs, err := freePorts(9)
	if err != nil {
		return nil, err
	}
	clients, peers, elections := addrs[:3], addrs[3:6], addrs[6:]
	var members strings.Builder
	for i := range clients {
		_, port, _ := net.SplitHostPort(elections[i])
		fmt.Fprintf(&members, "server.%d=%s:%s;%s\n", i+1, peers[i], port, clients[i])
	}

	for id := 1; id <= len(clients); id++ {
		dir := filepath.Join(ps.dir, fmt.Sprint("zk-", id))
		config := fmt.Appendf(nil, "dataDir=%s\nsnapCount=%d\ninitLimit=10\nsyncLimit=5\n%s", dir, writesBetweenSnapshots, &members)
		err := errors.Join(
			os.Mkdir(dir, 0o700),
			os.WriteFile(filepath.Join(dir, "myid"), fmt.Append(nil, id), 0o600),
			os.WriteFile(dir+".cfg", config, 0o600),
		)
		if err != nil {
			return nil, err
		}
		if _, err := ps.start(env.Command, "zk", "-config", dir+".cfg"); err != nil {
			return nil, err
		}
	}
	for _, p := range ps.all {
		if _, err := p.awaitOutput(ctx, `(?m)^(ready) `); err != nil {
			return nil, err
		}
	}
	return zk.Connect(ctx, zk.ClientConfig{Servers: clients})
}

func createZnodes(ctx context.Context, client *zk.Client, n int) error {
	var (
		pending sync.WaitGroup
		failed  failure
	)
	data := payload(snapshotZnodeBytes)
	pending.Add(n)
	for i := range n {
		client.Go(ctx, zk.CreateOp(fmt.Sprint("/", i), data, zk.Persistent), func(r zk.OpResult) {
			failed.note(r.Err)
			pending.Done()
		})
	}
	pending.Wait()
	return failed.err()
}
