//go:build integration

package walcli_test

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

var full = flag.Bool("full", false, "TestDamageMatrix tries every case, not a sample")

// process is a cluster or a node.
type process interface {
	Connect(context.Context) (*mq.Client, error)
	Ready(context.Context) error
	Health() error
	Shutdown(context.Context) error
	Close() error
}

// shape is one way to run a process on a directory.
type shape struct {
	name             string
	brokers, servers int // 0: a node
	packed, killed   bool
	// cut says that power fails in the last run, whose records are then only in the redo log.
	cut bool
	// stride says that a run without -full tries one case of so many.
	stride int
}

func (s shape) start(ctx context.Context, dir string) (process, error) {
	quiet := slog.New(slog.DiscardHandler)
	broker := mq.Config{OffsetsTopicNumPartitions: 2, TxnTopicNumPartitions: 1}
	if s.packed {
		broker.Properties = map[string]string{"log.pack.min.replicas": "0"}
	}
	if s.cut {
		broker.Properties = map[string]string{"log.shared.syncs": "always"}
	}
	if s.brokers == 0 {
		return mq.StartNode(ctx, mq.NodeConfig{ID: 1, Hosts: []string{"node"}, Network: zk.NewMemoryNetwork().Host("node"), DataDir: dir, Broker: broker, Logger: quiet})
	}
	return mq.StartCluster(ctx, mq.ClusterConfig{Brokers: s.brokers, Servers: s.servers, DataDir: dir, Broker: broker, Logger: quiet})
}

// storedTopics have their records in partition 0. The other partitions are empty.
var storedTopics = []mq.TopicSpec{{Name: "orders", Partitions: 1}, {Name: "users", Partitions: 2}}

const recordsPerRun, storedRuns = 5, 2

// write runs the process twice, so that its files have several leader epochs, and returns them.
func (s shape) write(t *testing.T) (stored files) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		for run := range storedRuns {
			before := readFiles(t, dir)
			p, err := s.start(t.Context(), dir)
			require.NoError(t, err)
			client, err := p.Connect(t.Context())
			require.NoError(t, err)
			for _, topic := range storedTopics {
				if run == 0 {
					require.NoError(t, client.CreateTopic(t.Context(), topic))
				}
				send(t, client, topic.Name, recordsPerRun)
			}
			require.NoError(t, client.CommitOffsets(t.Context(), "group", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "orders"}: {Offset: 1}}))
			require.NoError(t, client.Close())
			if s.killed {
				testwait.Sleep(6 * time.Second) // the broker saves its high watermarks
				synctest.Wait()
				stored = readFiles(t, dir).afterPowerCut(before)
				require.NoError(t, p.Close())
			} else {
				require.NoError(t, p.Shutdown(t.Context()))
			}
		}
	})
	if s.cut {
		return stored
	}
	return readFiles(t, dir)
}

// afterPowerCut puts back the partitions' segments as they were at their last own sync.
func (f files) afterPowerCut(synced files) files {
	for name, content := range synced {
		if strings.Contains(name, "/topics/") && strings.HasSuffix(name, ".seg") {
			f[name] = content
		}
	}
	delete(f, "mq-1/boot")
	return f
}

func send(t *testing.T, client *mq.Client, topic string, records int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	producer, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	defer producer.Close()
	for range records {
		require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: topic, Value: bytes.Repeat([]byte("v"), 300)}))
	}
}

// readable writes one more record to a topic, and returns how many a consumer gets before that one.
func readable(t *testing.T, client *mq.Client, topic string) (n int) {
	t.Helper()
	send(t, client, topic, 1)
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{{Topic: topic}: mq.OffsetEarliest}})
	require.NoError(t, err)
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	for _, err := range consumer.Records(ctx) {
		if err != nil {
			break
		}
		n++
	}
	return n - 1
}

// files is a directory tree by relative paths. A directory's content is nil.
type files map[string][]byte

// readFiles leaves out the reserves, which are large and have no content.
func readFiles(t *testing.T, dir string) files {
	all := files{}
	require.NoError(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		switch {
		case err != nil || name == "." || e.Name() == "reserve":
		case e.IsDir():
			all[name] = nil
		default:
			all[name], err = os.ReadFile(filepath.Join(dir, name))
		}
		return err
	}))
	return all
}

func (f files) copy(t *testing.T) string {
	dir := t.TempDir()
	for _, name := range slices.Sorted(maps.Keys(f)) {
		if f[name] == nil {
			require.NoError(t, os.Mkdir(filepath.Join(dir, name), 0o700))
		} else {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), f[name], 0o600))
		}
	}
	return dir
}

// harm returns what is left of a file, or nil if it is gone. used is its length without the zeros at its end.
type harm func(content []byte, used int) []byte

var harms = map[string]harm{
	"removed":   func([]byte, int) []byte { return nil },
	"zeroed":    func(b []byte, _ int) []byte { return make([]byte, len(b)) },
	"cut early": func(b []byte, used int) []byte { return b[:used/8] },
	"cut":       func(b []byte, used int) []byte { return b[:used/2] },
	"cut late":  func(b []byte, used int) []byte { return b[:used*7/8] },
	"flipped": func(b []byte, used int) []byte {
		b[used/2] ^= 0x10
		return b
	},
}

// advice matches a command in an error or a report. The directories of the tests have no spaces.
var advice = regexp.MustCompile(`vivarium (repair(?: -[a-z-]+)* /\S+)`)

// user does what errors and reports say, and nothing else.
type user struct {
	t       *testing.T
	reports strings.Builder
}

// follow runs the command that a text names, then the one that its report names, until one succeeds or says to start.
func (u *user) follow(text string) {
	for range 4 {
		named := advice.FindStringSubmatch(text)
		require.NotNil(u.t, named, "no command is named in: %s\nafter: %s", text, &u.reports)
		var out strings.Builder
		status := command.Run(u.t.Context(), strings.Fields(named[1]), &out, &out)
		text = out.String()
		fmt.Fprintf(&u.reports, "$ %s\n%s", named[0], text)
		if status == 0 || strings.Contains(text, "Start the server: it repairs this by itself") {
			return
		}
	}
	require.Fail(u.t, "the advice goes round", u.reports.String())
}

// serve starts the process, and returns it once it is ready. Otherwise it returns what the start or Health has said.
func (u *user) serve(s shape, dir string) (process, error) {
	ctx, cancel := context.WithTimeout(u.t.Context(), 20*time.Second)
	defer cancel()
	p, err := s.start(ctx, dir)
	if err != nil {
		return nil, err
	}
	testwait.Sleep(6 * time.Second) // the scrub reads the logs that no request has opened
	if unready := p.Ready(ctx); unready != nil {
		err = p.Health()
		require.NoError(u.t, p.Shutdown(u.t.Context()))
		require.Error(u.t, err, "the process is healthy, and does not get ready: %v", unready)
		return nil, err
	}
	return p, nil
}

// mend follows the advice until the process serves. A repair that succeeds must be the last step.
func (u *user) mend(s shape, dir string, repairFirst bool) process {
	if repairFirst {
		u.follow("vivarium repair -apply " + dir)
	} else if p, err := u.serve(s, dir); err == nil {
		return p
	} else {
		u.follow(err.Error())
	}
	p, err := u.serve(s, dir)
	require.NoError(u.t, err, "after: %s", &u.reports)
	return p
}

// holdsRecords matches the paths whose damage may cost records of a single broker.
var holdsRecords = regexp.MustCompile(`^mq-1(/topics(/[^/]+(/\d+(/log)?)?)?|/redo(/\w+(/[ab])?)?|/.*\.seg)?$`)

func (s shape) try(t *testing.T, dir, damaged string, repairFirst bool) {
	u := &user{t: t}
	p := u.mend(s, dir, repairFirst)
	defer p.Close()
	client, err := p.Connect(t.Context())
	require.NoError(t, err)
	defer client.Close()
	for _, topic := range storedTopics {
		n := readable(t, client, topic.Name)
		if n != recordsPerRun*storedRuns {
			require.True(t, s.brokers < 2 && holdsRecords.MatchString(damaged), "%s has %d records after: %s", topic.Name, n, &u.reports)
			require.Contains(t, u.reports.String(), " lost: topic "+topic.Name+" partition", "it has %d records", n)
			require.GreaterOrEqual(t, n, 0, "a new record cannot be read")
		}
	}
	require.NoError(t, p.Health())
}

// randomID matches the random part of a path.
var randomID = regexp.MustCompile(`(topics|redo)/[\w-]{16,22}`)

// alwaysTried matches the cases in which the files and the znodes disagree.
var alwaysTried = regexp.MustCompile(`^(closed|node)/(mq-1|zk-1|zk-1:epochs|mq-1:broker.json)/removed/|` +
	`^closed/(mq-1:broker.json/zeroed|zk-1:log:.*seg/cut.*|mq-1:topics/removed)/start|^cut/mq-1:(redo|broker.json)/removed/`)

// Each file and directory of a stopped process is damaged in each way. The user then starts it or repairs it, and does
// as told. In the end every topic takes records, and has all its old ones unless a report has named the loss.
func TestDamageMatrix(t *testing.T) {
	for _, s := range []shape{
		{name: "closed", brokers: 1, servers: 1, stride: 41},
		{name: "killed", brokers: 1, servers: 1, killed: true, stride: 71},
		{name: "packed", brokers: 1, servers: 1, packed: true, stride: 53},
		{name: "cut", brokers: 1, servers: 1, killed: true, cut: true, stride: 67},
		{name: "node", stride: 151},
		{name: "three", brokers: 3, servers: 3, stride: 401},
	} {
		t.Run(s.name, func(t *testing.T) {
			stored, cases := s.write(t), 0
			for _, name := range slices.Sorted(maps.Keys(stored)) {
				used := len(bytes.TrimRight(stored[name], "\x00"))
				for _, how := range slices.Sorted(maps.Keys(harms)) {
					for _, first := range []string{"start", "repair"} {
						if used == 0 && how != "removed" {
							continue
						}
						cases++
						title := strings.ReplaceAll(randomID.ReplaceAllString(name, "$1/ID"), "/", ":") + "/" + how + "/" + first
						if !*full && cases%s.stride != 0 && !alwaysTried.MatchString(s.name+"/"+title) {
							continue
						}
						t.Run(title, func(t *testing.T) {
							t.Parallel() // the cases mostly wait for the disk
							dir := stored.copy(t)
							replace(t, filepath.Join(dir, name), harms[how](slices.Clone(stored[name]), used))
							synctest.Test(t, func(t *testing.T) { s.try(t, dir, name, first == "repair") })
						})
					}
				}
			}
		})
	}
}

// replace gives a file a new content. With nil it removes the file or directory.
func replace(t *testing.T, path string, content []byte) {
	if content == nil {
		require.NoError(t, os.RemoveAll(path))
	} else {
		require.NoError(t, os.WriteFile(path, content, 0o600))
	}
}
