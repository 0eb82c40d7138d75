package interop

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/mq"
)

// storyClient is a client of some release, in a program of the directory stories. All programs tell one story. An admin client creates a topic of four
// partitions and describes it. 50 records are produced with each codec, which a member of a group reads; a second member joins, and the two share what
// comes next. A broker is killed, 50 more records are produced and read. Both members leave, 20 records are produced, and the group's next member is
// given these and no other. The topic is deleted, and no longer listed.
//
// The program prints what the test is to do: see that two members "share" the topic, "restart" a broker, or "end". The test answers "done".
type storyClient struct {
	name, codecs string
	// build returns the program's command line, or skips the test if the client cannot be had.
	build func(t *testing.T) []string
	// served says that Apache Kafka 4.4 still serves this client.
	served bool
}

var storyClients = []storyClient{
	{name: "Java 0.11", codecs: "none,gzip,snappy,lz4", build: inJava("Story", "0.11.0.3")},
	{name: "Java 2.8", codecs: "none,gzip,snappy,lz4,zstd", build: inJava("Story", "2.8.2"), served: true},
	{name: "kafkajs 2.2", codecs: "none,gzip", build: storyInNode("kafkajs@2.2.4"), served: true},
	{name: "kafka-go 0.4", codecs: "none,gzip,snappy,lz4,zstd", build: storyInGo("kafkago", "github.com/segmentio/kafka-go@v0.4.51"), served: true},
	{name: "sarama 1.45", codecs: "none,gzip,snappy,lz4,zstd", build: storyInGo("sarama", "github.com/IBM/sarama@v1.45.2"), served: true},
}

// inJava builds a class of the directory stories with a release of Apache's client.
func inJava(class, release string) func(*testing.T) []string {
	return func(t *testing.T) []string {
		jars := filepath.Join(mavenJars(t, "kafka-clients-"+release, strings.NewReplacer("kafka_2.13", "kafka-clients", "2.7.1", release).Replace(kafkaPom)), "*")
		classes := t.TempDir()
		out, err := exec.Command("javac", "-nowarn", "-cp", jars, "-d", classes, "stories/"+class+".java").CombinedOutput()
		require.NoError(t, err, "%s", out)
		return []string{"java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", classes + ":" + jars, class}
	}
}

func storyInNode(module string) func(*testing.T) []string {
	return func(t *testing.T) []string {
		dir := t.TempDir()
		had(t, dir, "npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", module)
		program, err := os.ReadFile("stories/story.js")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "story.js"), program, 0o600))
		return []string{"node", filepath.Join(dir, "story.js")}
	}
}

func storyInGo(program, module string) func(*testing.T) []string {
	return func(t *testing.T) []string {
		dir := t.TempDir()
		source, err := os.ReadFile(filepath.Join("stories", program, "main.go"))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), source, 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module story\n\ngo 1.26.0\n"), 0o600))
		had(t, dir, "go", "get", module)
		out, err := command(dir, "go", "build", "-mod=mod", "-o", "story").CombinedOutput()
		require.NoError(t, err, "%s", out)
		return []string{filepath.Join(dir, "story")}
	}
}

func command(dir, name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Dir = dir
	return cmd
}

// had runs a command that fetches a client, and skips the test if that cannot be had.
func had(t *testing.T, dir, name string, args ...string) {
	t.Helper()
	if out, err := command(dir, name, args...).CombinedOutput(); err != nil {
		t.Skipf("%s %s: %v: %.500s", name, strings.Join(args, " "), err, out)
	}
}

// TestKafkaStoryOnOurs has clients of former years tell their story on brokers of ours.
func TestKafkaStoryOnOurs(t *testing.T) {
	tg := startOurKafka(t, 3, false)
	for _, client := range storyClients {
		t.Run(escaped(client.name), func(t *testing.T) { tg.tell(t, &client) })
	}
}

// TestKafkaStoryOnApache has those that Apache Kafka 4.4 still serves tell it there: what fails on ours alone is ours to mend.
func TestKafkaStoryOnApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	side := startKraftKafkas(t, "4.4.0", 1)
	tg := &kafkaTarget{name: "apache", seeds: side.addrs, brokers: 1, replication: 1}
	tg.kill = func(_ testing.TB, id int32) { side.kill(id) }
	tg.restart = func(_ testing.TB, id int32) { side.start(id) }
	for _, client := range storyClients {
		if client.served {
			t.Run(escaped(client.name), func(t *testing.T) { tg.tell(t, &client) })
		}
	}
}

// tell has a client tell the story.
func (tg *kafkaTarget) tell(t *testing.T, client *storyClient) {
	program := client.build(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	topic := strings.NewReplacer("/", "-", "#", "-").Replace(t.Name())
	cmd := exec.CommandContext(ctx, program[0], append(program[1:], strings.Join(tg.seeds, ","), topic, strconv.Itoa(tg.replication), client.codecs)...)
	var errs bytes.Buffer
	cmd.Stderr = &errs
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	var asked []string
	for lines := bufio.NewScanner(out); lines.Scan(); {
		asked = append(asked, lines.Text())
		switch lines.Text() {
		case "share":
			tg.awaitShared(t, topic)
			require.Equal(t, strings.Split(client.codecs, ","), tg.codecs(t, topic))
		case "restart":
			info, err := tg.connect(t).DescribeTopic(ctx, topic)
			require.NoError(t, err)
			leader := info.Partitions[0].Leader
			tg.kill(t, leader)
			tg.restart(t, leader)
		}
		if _, err := io.WriteString(in, "done\n"); err != nil {
			break // the program has ended, and said why
		}
	}
	require.NoError(t, cmd.Wait(), "after %q: %s", asked, &errs)
	require.Equal(t, []string{"share", "restart", "end"}, asked)
	if errs.Len() > 0 {
		t.Logf("%s", &errs)
	}
}

// awaitShared waits until two members of the group that is named after the topic share its partitions.
func (tg *kafkaTarget) awaitShared(t *testing.T, topic string) {
	cl := tg.connect(t)
	eventually(t, "two members share", func() bool {
		info, err := cl.DescribeGroup(testContext(t), topic)
		return err == nil && info.State == "Stable" && len(info.Members) == 2 && len(info.Members[0].Assigned) == 2 && len(info.Members[1].Assigned) == 2
	})
}

// codecs names those that a topic's batches are compressed with, in the order of their numbers.
func (tg *kafkaTarget) codecs(t *testing.T, topic string) []string {
	offsets, err := tg.connect(t).ListOffsets(testContext(t), topic, mq.OffsetLatest)
	require.NoError(t, err)
	var records int
	for _, o := range offsets {
		records += int(o.Offset)
	}
	var used []string
	seen := map[uint8]bool{}
	for _, r := range franzN(t, tg.franz(t, kgo.ConsumeTopics(topic)), records) {
		seen[r.Attrs.CompressionType()] = true
	}
	for _, codec := range slices.Sorted(maps.Keys(seen)) {
		used = append(used, []string{"none", "gzip", "snappy", "lz4", "zstd"}[codec])
	}
	return used
}
