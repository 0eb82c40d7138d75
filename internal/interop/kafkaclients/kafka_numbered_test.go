package kafkaclients

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// serveClusters returns an address at which each connection is a cluster of its own: a line says what it is to do, and when the
// connection ends so does the cluster.
func serveClusters(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	over := make(chan struct{})
	t.Cleanup(func() {
		l.Close()
		<-over
	})
	go func() {
		defer close(over)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			if err := serveCluster(conn); err != nil {
				t.Errorf("a cluster did not end: %v", err)
			}
		}
	}()
	return l.Addr().String()
}

// numberedCluster is a cluster whose brokers have the ids 0, 1, …, as those of Apache Kafka's own tests do.
type numberedCluster struct {
	ensemble *zk.Ensemble
	configs  []mq.Config
	brokers  []*mq.Broker // nil: stopped
}

// startPropertied starts as many brokers as the first word says, with the properties after it.
func startPropertied(ctx context.Context, args string) (*numberedCluster, error) {
	words := strings.Fields(args)
	brokers, err := strconv.Atoi(words[0])
	if err != nil {
		return nil, err
	}
	properties := "log.retention.hours=168\n" + strings.Join(words[1:], "\n") // the tests count on Apache Kafka's default
	file, err := mq.ParseConfig("the test's properties", strings.NewReader(properties))
	if err != nil {
		return nil, err
	}
	broker, err := file.SharedConfig()
	if err != nil {
		return nil, err
	}
	broker.Listeners, broker.InterBrokerListenerName = []mq.Listener{{}}, "" // a free port on loopback
	for _, word := range words {
		if list, ok := strings.CutPrefix(word, "#users="); ok { // a super user and another, each with its password
			u := strings.Split(list, ",")
			broker.Listeners[0].SASL = &mq.SASLConfig{PlainUsers: map[string]string{u[0]: u[1], u[2]: u[3]}}
			broker.InterBrokerSASL = &mq.SASLLogin{Mechanism: "PLAIN", User: u[0], Password: u[1]}
			broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:" + u[0]}}
		}
	}
	ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
	if err != nil {
		return nil, err
	}
	c := &numberedCluster{ensemble: ensemble, configs: make([]mq.Config, brokers), brokers: make([]*mq.Broker, brokers)}
	for id := range c.configs {
		broker.BrokerID, broker.FS, broker.Zookeeper = int32(id), vfs.NewMem(), ensemble.ClientConfig()
		c.configs[id] = broker
		if err := c.start(ctx, id); err != nil {
			return nil, errors.Join(err, c.close())
		}
	}
	return c, c.settle(ctx)
}

// start starts a broker unless it runs, at its former address if it had one.
func (c *numberedCluster) start(ctx context.Context, id int) error {
	if c.brokers[id] != nil {
		return nil
	}
	b, err := mq.StartBroker(ctx, c.configs[id])
	if err != nil {
		return err
	}
	c.brokers[id], c.configs[id].Listeners = b, []mq.Listener{{Address: b.Addr(), SASL: c.configs[id].Listeners[0].SASL}}
	return nil
}

// stop ends a broker gracefully if it runs, and returns when the others know.
func (c *numberedCluster) stop(ctx context.Context, id int) error {
	b := c.brokers[id]
	if b == nil {
		return nil
	}
	c.brokers[id] = nil
	return errors.Join(b.Shutdown(ctx), c.settle(ctx))
}

// tell answers what a test asks of a broker: whether it "runs", "holds" a partition such as topic-1 or "leads" it, or what its "port" or "watermark" is.
func (c *numberedCluster) tell(what string, id int, partition string) string {
	b := c.brokers[id]
	if b == nil || what == "runs" {
		return strconv.FormatBool(b != nil)
	}
	if what == "port" {
		_, port, _ := net.SplitHostPort(b.Addr())
		return port
	}
	dash := strings.LastIndexByte(partition, '-')
	replicas, _ := b.Replicas(partition[:dash])
	i := slices.IndexFunc(replicas, func(r mq.ReplicaStatus) bool { return strconv.Itoa(int(r.Partition)) == partition[dash+1:] })
	if i >= 0 && what == "watermark" {
		return strconv.FormatInt(replicas[i].HighWatermark, 10)
	}
	return strconv.FormatBool(i >= 0 && (what == "holds" || replicas[i].Leader == int32(id)))
}

// settle waits until every broker tells its clients of all that run, and of no other.
func (c *numberedCluster) settle(ctx context.Context) error {
	var running []int32
	for id, b := range c.brokers {
		if b != nil {
			running = append(running, int32(id))
		}
	}
	for _, id := range running {
		opts := []kgo.Opt{kgo.SeedBrokers(c.brokers[id].Addr())}
		if login := c.configs[id].InterBrokerSASL; login != nil {
			opts = append(opts, kgo.SASL(plain.Auth{User: login.User, Pass: login.Password}.AsMechanism()))
		}
		cl, err := kgo.NewClient(opts...)
		if err != nil {
			return err
		}
		defer cl.Close()
		for known := []int32(nil); !slices.Equal(known, running); {
			r, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, cl.SeedBrokers()[0])
			if err != nil {
				return fmt.Errorf("broker %d tells of %v, not of %v: %w", id, known, running, err)
			}
			known = known[:0]
			for _, b := range r.Brokers {
				known = append(known, b.NodeID)
			}
			slices.Sort(known)
		}
	}
	return nil
}

// addrs are where the running brokers are.
func (c *numberedCluster) addrs() string {
	var addrs []string
	for _, b := range c.brokers {
		if b != nil {
			addrs = append(addrs, b.Addr())
		}
	}
	return strings.Join(addrs, ",")
}

// close ends everything.
func (c *numberedCluster) close() error {
	var errs []error
	for _, b := range c.brokers {
		if b != nil {
			errs = append(errs, b.Close())
		}
	}
	return errors.Join(append(errs, c.ensemble.Close())...)
}

// javaRestart is how long a restart seems to take. Ours takes milliseconds, and Java's client then still fails every request by itself, within its
// reconnect.backoff.max.ms of one second. Apache's tests count on a broker that is slower than that.
const javaRestart = 1300 * time.Millisecond

// serveCluster does what the lines of a connection say. The tests have one cluster at a time.
func serveCluster(conn net.Conn) (err error) {
	defer conn.Close()
	var c *numberedCluster
	defer func() {
		if c != nil {
			err = c.close()
		}
	}()
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		verb, args, _ := strings.Cut(lines.Text(), " ")
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		answer, err := "ok", error(nil)
		switch {
		case verb == "start" && c == nil:
			if c, err = startPropertied(ctx, args); err == nil {
				answer = c.addrs()
			}
		case c == nil:
			err = errors.New("no cluster")
		case verb == "settle":
			err = c.settle(ctx)
		default:
			broker, partition, _ := strings.Cut(args, " ")
			id, _ := strconv.Atoi(broker)
			switch verb {
			case "stop":
				err = c.stop(ctx, id)
			case "restart":
				err = c.start(ctx, id)
				<-time.After(javaRestart)
			default:
				answer = c.tell(verb, id, partition)
			}
		}
		cancel()
		if err != nil {
			answer = "error " + strings.ReplaceAll(err.Error(), "\n", " ")
		}
		fmt.Fprintln(conn, answer)
	}
	return nil
}
