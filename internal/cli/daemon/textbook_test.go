//go:build integration && unix

package daemon_test

import (
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

var textbookTimes = flag.Bool("textbook.times", false, "leave sessions their 18 s, for which a killed broker's partitions then wait")

// machine is one of the textbook's three hosts.
type machine struct {
	dir, zookeeper, kafka string
	server, broker        *process
}

// install writes the textbook's files for three addresses of this machine, and starts everything.
func install(t *testing.T) (hosts [3]*machine) {
	l, err := net.Listen("tcp", "127.0.0.3:0")
	if err != nil {
		t.Skip("this system has one loopback address:", err)
	}
	require.NoError(t, l.Close())
	textbook, err := os.ReadFile("../../../mq/testdata/server.properties")
	require.NoError(t, err)
	ports := testport.Free(t, 4)
	var zoo strings.Builder
	fmt.Fprintf(&zoo, "initLimit=10\nsyncLimit=5\nclientPort=%d\nadmin.enableServer=false\n", ports[0])
	if *textbookTimes {
		zoo.WriteString("tickTime=2000\n")
	} else {
		zoo.WriteString("tickTime=500\nmaxSessionTimeout=3000\n")
	}
	var names []string
	for i := range hosts {
		ip := fmt.Sprintf("127.0.0.%d", i+1)
		hosts[i] = &machine{dir: filepath.ToSlash(t.TempDir()), zookeeper: fmt.Sprint(ip, ":", ports[0]), kafka: fmt.Sprint(ip, ":", ports[1])}
		fmt.Fprintf(&zoo, "server.%d=%s:%d:%d\n", i+1, ip, ports[2], ports[3])
		names = append(names, fmt.Sprintf("zk%d.example.com:2181", i+1), hosts[i].zookeeper)
	}
	for i, h := range hosts {
		own := append(names, "broker.id=1", fmt.Sprint("broker.id=", i+1), "kafka1.example.com:9092", h.kafka, "/var/lib", h.dir)
		for name, text := range map[string]string{
			"myid":              fmt.Sprintln(i + 1),
			"zoo.cfg":           fmt.Sprintf("%sdataDir=%s\nclientPortAddress=127.0.0.%d\n", zoo.String(), h.dir, i+1),
			"server.properties": strings.NewReplacer(own...).Replace(string(textbook)),
		} {
			require.NotContains(t, text, "example.com")
			require.NoError(t, os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o600))
		}
	}
	boot(t, hosts[:]...)
	return hosts
}

func boot(t *testing.T, hosts ...*machine) {
	for _, h := range hosts {
		h.server = startProcess(t, "zk", "-config", h.dir+"/zoo.cfg")
	}
	for _, h := range hosts {
		require.Equal(t, []string{h.zookeeper}, h.server.ready(t))
	}
	for _, h := range hosts {
		h.broker = startProcess(t, "broker", "-config", h.dir+"/server.properties")
	}
	for _, h := range hosts {
		line, _ := h.broker.out.ReadString('\n')
		require.Equal(t, "ready kafka="+h.kafka+"\n", line, h.broker.log)
	}
}

// output waits for a command, which has to succeed.
func (p *process) output(t *testing.T) string {
	t.Helper()
	out, err := io.ReadAll(p.out)
	require.NoError(t, err)
	require.NoError(t, p.cmd.Wait(), "%v: %s%s", p.cmd.Args[1:], out, p.log)
	return string(out)
}

func (h *machine) topics(t *testing.T, flags string) string {
	t.Helper()
	return startProcess(t, strings.Fields("topics --zookeeper "+h.zookeeper+" "+flags)...).output(t)
}

// describes waits until --describe shows that many partitions with two replicas, a leader, and an ISR that matches isr.
func (h *machine) describes(t *testing.T, partitions int, isr string) {
	t.Helper()
	want := fmt.Sprintf(`^Topic: test\t.*PartitionCount: %[1]d\tReplicationFactor: 2\t.*\n(\tTopic: test\tPartition: \d\tLeader: \d\tReplicas: \d,\d\tIsr: %[2]s(\t.*)?\n){%[1]d}$`, partitions, isr)
	var text string
	described := testwait.Holds(time.Minute, func() bool {
		text = h.topics(t, "--describe --topic test")
		return regexp.MustCompile(want).MatchString(text)
	})
	require.True(t, described, text)
}

func (h *machine) connect(t *testing.T) *mq.Client {
	c, err := mq.Connect(t.Context(), mq.ClientConfig{Seeds: []string{h.kafka}})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}

// stored waits until the topic has so many records.
func (h *machine) stored(t *testing.T, records int) {
	c := h.connect(t)
	testwait.Within(t, time.Minute, "the records are stored", func() bool {
		ends, err := c.ListOffsets(t.Context(), "test", mq.OffsetLatest)
		return err == nil && ends[0].Offset+ends[1].Offset+ends[2].Offset == int64(records)
	})
}

// lesson goes through the textbook's commands. midway is called when half of the records are stored, while the producer
// goes on.
func lesson(t *testing.T, hosts [3]*machine, midway func()) {
	require.Equal(t, "Created topic test.\n", hosts[0].topics(t, "--create --topic test --partitions 3 --replication-factor 2"))
	hosts[0].describes(t, 3, `\d,\d`)

	var lines []string
	for i := range 600 {
		lines = append(lines, fmt.Sprintf("%03d\thello\n", i))
	}
	stdin, keyboard := io.Pipe()
	defer keyboard.Close()
	producer := startProcessOn(t, stdin, "console-producer", "--broker-list", hosts[0].kafka, "--topic", "test", "--property", "parse.key=true")
	for i, line := range lines {
		switch i {
		case 300:
			hosts[0].stored(t, i)
		case 400:
			midway()
		}
		_, err := io.WriteString(keyboard, line)
		require.NoError(t, err)
	}
	require.NoError(t, keyboard.Close())
	producer.output(t)
	hosts[1].stored(t, len(lines))
	read := startProcess(t, "console-consumer", "--bootstrap-server", hosts[1].kafka, "--topic", "test", "--from-beginning",
		"--group", "class", "--max-messages", "600", "--timeout-ms", "60000", "--property", "print.key=true").output(t)
	require.Equal(t, lines, slices.Sorted(strings.Lines(read)))

	require.Contains(t, hosts[0].topics(t, "--alter --topic test --partitions 6"), "Adding partitions succeeded!")
	hosts[0].describes(t, 6, `\d(,\d)?`)
	hosts[1].stored(t, len(lines))
	require.Contains(t, hosts[0].topics(t, "--delete --topic test"), "Topic test is marked for deletion.")
	testwait.Within(t, time.Minute, "the topic is gone", func() bool {
		return hosts[1].topics(t, "--list") == "__consumer_offsets\n"
	})
}

// The installation that books and courses teach, with their files and flags.
func TestTextbook(t *testing.T) {
	t.Parallel()
	hosts := install(t)
	lesson(t, hosts, func() {})
	for _, h := range hosts {
		require.Zero(t, h.broker.end(t, syscall.SIGTERM), h.broker.log)
	}
}

func TestTextbookWithAHostKilled(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("waits for a session to expire")
	}
	hosts := install(t)
	lesson(t, hosts, func() {
		require.Equal(t, -1, hosts[2].broker.end(t, syscall.SIGKILL))
		require.Equal(t, -1, hosts[2].server.end(t, syscall.SIGKILL))
	})
	boot(t, hosts[2])
	testwait.Within(t, time.Minute, "the logs of the deleted topic are gone", func() bool {
		logs, err := filepath.Glob(hosts[2].dir + "/kafka/topics/*/*/*.seg")
		return err == nil && len(logs) == 0
	})

	// After SIGTERM no partition waits for a session to expire.
	hosts[0].topics(t, "--create --topic test --replica-assignment 3:1,3:2")
	hosts[0].describes(t, 2, `\d,\d`)
	require.Zero(t, hosts[2].broker.end(t, syscall.SIGTERM), hosts[2].broker.log)
	require.NotRegexp(t, "Leader: [^12]", hosts[2].topics(t, "--describe --topic test"))
}
