package cmdline

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// NoticeDelay is how long a command waits or retries before it says so.
const NoticeDelay = time.Second

// ConnectKafka connects to the brokers, and explains delays through warn: when connecting takes longer than
// [NoticeDelay], and, as long as the client lives, once for each outage of a broker that lasts longer than that. Any
// goroutine may call warn.
func ConnectKafka(ctx context.Context, cfg mq.ClientConfig, warn func(line string)) (*mq.Client, error) {
	if cfg.Network == nil {
		cfg.Network = &struct {
			net.Dialer
			net.ListenConfig
		}{}
	}
	network := &watchedNetwork{Network: cfg.Network, warn: warn, outages: map[string]*outage{}}
	cfg.Network = network
	stopNotice := AfterNoticeDelay(func() { network.reportWait(cfg.Seeds) })
	defer stopNotice()
	return mq.Connect(ctx, cfg)
}

// ServerWait is how long a command that ends by itself goes on without a server, as Kafka's tools do.
const ServerWait = time.Minute

// probePeriod is how often WhileServed asks for a sign of life.
const probePeriod = 5 * time.Second

// errNoServer is the error of a command that has lost its servers.
var errNoServer = errors.New("no server has responded for a minute")

// WhileServed runs work, which may take any time, but cancels it and fails after [ServerWait] without a server. probe
// returns nil if a server responds.
func WhileServed(ctx context.Context, probe, work func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var probing sync.WaitGroup
	defer probing.Wait()
	defer cancel(nil)
	probing.Go(func() {
		for retry.Sleep(ctx, probePeriod) == nil {
			if err := awaitServer(ctx, probe); err != nil { // no effect if ctx has ended
				cancel(fmt.Errorf("%w: %w", errNoServer, err))
			}
		}
	})

	err := work(ctx)
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, errNoServer) {
		return cause
	}
	return err
}

// awaitServer repeats a probe for the rest of ServerWait, and returns its last error.
func awaitServer(ctx context.Context, probe func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, ServerWait-probePeriod)
	defer cancel()
	for {
		err := probe(ctx)
		if err == nil || retry.Sleep(ctx, time.Second) != nil {
			return err
		}
	}
}

// ProbeBrokers returns a probe for [WhileServed].
func ProbeBrokers(c *mq.Client) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := c.Cluster(ctx)
		return err
	}
}

// AfterNoticeDelay calls f once [NoticeDelay] has passed. When stop has returned, f neither runs nor will run.
func AfterNoticeDelay(f func()) (stop func()) {
	done := make(chan struct{})
	timer := time.AfterFunc(NoticeDelay, func() {
		defer close(done)
		f()
	})
	return sync.OnceFunc(func() {
		if !timer.Stop() {
			<-done
		}
	})
}

// watchedNetwork reports addresses that cannot be dialled.
type watchedNetwork struct {
	mq.Network
	warn func(line string)

	mu      sync.Mutex
	outages map[string]*outage // by address
}

// outage is an unbroken series of failed dials of one address.
type outage struct {
	since    time.Time
	err      error
	reported bool
}

// report marks the outage as reported, and returns the line to print.
func (o *outage) report() string {
	o.reported = true
	return fmt.Sprintf("%v; still trying", o.err)
}

func (n *watchedNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, address)
	if ctx.Err() == context.Canceled { // the caller gave up, which says nothing about the broker
		return conn, err
	}
	if line := n.note(address, err); line != "" {
		n.warn(line)
	}
	return conn, err
}

// note records the result of a dial, and returns the line to report, if any.
func (n *watchedNetwork) note(address string, err error) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch o := n.outages[address]; {
	case err == nil:
		delete(n.outages, address)
	case o == nil:
		n.outages[address] = &outage{since: time.Now(), err: err}
	case !o.reported && time.Since(o.since) > NoticeDelay:
		return o.report()
	}
	return ""
}

// reportWait says why none of the seeds has responded yet.
func (n *watchedNetwork) reportWait(seeds []string) {
	var lines []string
	n.mu.Lock()
	for _, seed := range seeds {
		if o := n.outages[seed]; o == nil {
			lines = append(lines, seed+" has not responded as a Kafka broker; still trying")
		} else if !o.reported {
			lines = append(lines, o.report())
		}
	}
	n.mu.Unlock()
	if len(lines) > 0 {
		n.warn(strings.Join(lines, "\n"))
	}
}
