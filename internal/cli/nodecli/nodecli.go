package nodecli

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
)

// progressPeriod is how often a command says what it is waiting for.
const progressPeriod = 5 * time.Second

// connector has the flags for connecting to a cluster.
type connector struct {
	set            *flag.FlagSet
	server, config *string
	secretFile     *string
}

func newConnector(command string) connector {
	set := cmdline.NewFlags(command)
	secretFile := new(string)
	cmdline.SecretFlag(set, secretFile)
	return connector{set, cmdline.ServerFlag(set, "127.0.0.1:9092", "host:port[,host:port…] of Kafka brokers"), set.String("command-config", "", cmdline.CommandConfigUsage), secretFile}
}

func (f connector) connect(ctx context.Context, stderr io.Writer) (*mq.Client, error) {
	cfg, err := cmdline.KafkaClient(*f.server, *f.config, *f.secretFile)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, cmdline.ServerWait)
	defer cancel()
	return cmdline.ConnectKafka(ctx, cfg, func(line string) { fmt.Fprintf(stderr, "vivarium %s: %s\n", f.set.Name(), line) })
}

// Remove takes a node out of its cluster, and waits until that is done.
func Remove(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	f := newConnector("remove-node")
	id := f.set.Int("id", -1, "the node to remove, alive or dead")
	if err := cmdline.Parse(f.set, args, stderr); err != nil {
		return err
	}
	if *id < 0 || *id > math.MaxInt32 {
		return fmt.Errorf("%w: remove-node [-server HOST:PORT,…] -id N", cmdline.ErrUsage)
	}

	c, err := f.connect(ctx, stderr)
	if err != nil {
		return err
	}
	defer c.Close()

	remove := func(ctx context.Context) error { return removeNode(ctx, c, int32(*id), stderr) }
	if err := cmdline.WhileServed(ctx, cmdline.ProbeBrokers(c), remove); err != nil {
		return err
	}
	fmt.Fprintf(stdout, "node %d is removed\n", *id)
	return nil
}

func removeNode(ctx context.Context, c *mq.Client, id int32, stderr io.Writer) error {
	// RemoveNode may be repeated, and its error after a timeout says what it is waiting for. So short attempts give the
	// user a line of progress each.
	for {
		attemptCtx, cancel := context.WithTimeout(ctx, progressPeriod)
		err := c.RemoveNode(attemptCtx, id)
		timedOut := attemptCtx.Err() != nil && ctx.Err() == nil
		cancel()
		if err == nil || !timedOut {
			return err
		}

		progress := err.Error()
		if op, ok := errors.AsType[*mq.OpError](err); ok {
			progress = cmp.Or(op.Detail, "no broker has responded yet")
		}
		fmt.Fprintf(stderr, "vivarium remove-node: node %d: %s\n", id, progress)
	}
}

// Spread evens out the partitions over the brokers, and waits until they have moved.
func Spread(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	f := newConnector("spread")
	if err := cmdline.Parse(f.set, args, stderr); err != nil {
		return err
	}

	c, err := f.connect(ctx, stderr)
	if err != nil {
		return err
	}
	defer c.Close()

	watching, stop := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for {
			select {
			case <-watching.Done():
				return
			case <-time.After(progressPeriod):
			}
			if moving, err := c.Reassignments(watching); err == nil {
				fmt.Fprintf(stderr, "vivarium spread: %d partitions are moving\n", len(moving))
			}
		}
	})

	var moved int
	err = cmdline.WhileServed(ctx, cmdline.ProbeBrokers(c), func(ctx context.Context) (err error) {
		moved, err = c.SpreadPartitions(ctx)
		return err
	})
	stop()
	watcher.Wait()
	if err != nil {
		return err
	}
	fmt.Fprintf(stdout, "%d partitions were reassigned\n", moved)
	return nil
}
