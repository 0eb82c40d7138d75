package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk"
)

// commandOf says how the command vivarium runs three brokers.
type commandOf struct {
	rf          int
	partitions  int  // 0: mqPartitions
	disk, fsync bool // else memory, else the page cache
	apart       bool // a process for each broker, on disk; else one for all
	nodes       bool // likewise, and each process has a ZooKeeper server too
}

// buildCommand builds the command vivarium, unless e names one.
func (e *Env) buildCommand(ctx context.Context) error {
	if e.Command != "" {
		return nil
	}
	root, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", "github.com/vivarium-go/vivarium").Output()
	if err != nil {
		return fmt.Errorf("looking for the source of the command vivarium: %w", err)
	}
	built := filepath.Join(e.Dir, "vivarium")
	if out, err := exec.CommandContext(ctx, "go", "build", "-C", strings.TrimSpace(string(root)), "-o", built, "./examples/vivarium").CombinedOutput(); err != nil {
		return fmt.Errorf("building the command vivarium: %w: %s", err, out)
	}
	e.Command = built
	return nil
}

func startCommand(of commandOf) func(context.Context, *Env) (messageLog, error) {
	return func(ctx context.Context, env *Env) (messageLog, error) {
		if err := env.buildCommand(ctx); err != nil {
			return nil, err
		}
		ps, err := newProcesses(env)
		if err != nil {
			return nil, err
		}
		k := &kafka{stop: ps.Close}
		if err := of.start(ctx, ps, env.Command, k); err != nil {
			return nil, errors.Join(err, k.Close())
		}
		return withTopic(ctx, k, cmp.Or(of.partitions, mqPartitions), of.rf, of.fsync || !of.disk) // in memory topics stay as they are by default
	}
}

// start starts the brokers, and tells k of them.
func (of commandOf) start(ctx context.Context, ps *processes, command string, k *kafka) (err error) {
	args := []string{"up", "-zk-port", "0", "-kafka-port", "0"}
	if of.disk {
		args = append(args, "-data", filepath.Join(ps.dir, "up"))
	}
	switch {
	case of.apart:
		err = startApart(ctx, ps, command, k)
	case of.nodes:
		err = startNodes(ps, command, "node")
	default:
		_, err = ps.start(command, args...)
	}
	if err != nil {
		return err
	}
	k.brokers = ps.all
	for _, b := range k.brokers {
		addrs, err := b.awaitOutput(ctx, `(?m)^ready .*kafka=(\S+)\s`)
		if err != nil {
			return err
		}
		k.seeds = append(k.seeds, strings.Split(addrs, ",")...)
	}
	return nil
}

// startNodes starts three processes of a command that takes the flags of vivarium node.
func startNodes(ps *processes, command string, args ...string) error {
	addrs, err := freePorts(9)
	if err != nil {
		return err
	}
	var hosts []string
	for three := range slices.Chunk(addrs, 3) {
		hosts = append(hosts, "127.0.0.1"+strings.ReplaceAll(strings.Join(three, ""), "127.0.0.1", ""))
	}
	for id := 1; id <= 3; id++ {
		data := filepath.Join(ps.dir, fmt.Sprint("node-", id))
		own := []string{"-id", fmt.Sprint(id), "-hosts", strings.Join(hosts, ","), "-data", data}
		if _, err := ps.start(command, slices.Concat(args, own)...); err != nil {
			return err
		}
	}
	return nil
}

// startApart starts a process for each broker, and their ensemble in this one.
func startApart(ctx context.Context, ps *processes, command string, k *kafka) error {
	ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Network: &tcp{}})
	if err != nil {
		return err
	}
	k.stop = func() error { return errors.Join(ps.Close(), ensemble.Close()) }
	for id := 1; id <= 3; id++ {
		data := filepath.Join(ps.dir, fmt.Sprint("broker-", id))
		properties := fmt.Appendf(nil, "broker.id=%d\nlisteners=PLAINTEXT://127.0.0.1:0\nzookeeper.connect=%s\nlog.dirs=%s\n", id, strings.Join(ensemble.Addrs(), ","), data)
		if err := os.WriteFile(data+".properties", properties, 0o600); err != nil {
			return err
		}
		if _, err := ps.start(command, "broker", "-config", data+".properties"); err != nil {
			return err
		}
	}
	return nil
}
