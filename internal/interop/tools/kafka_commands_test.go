package tools

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestKafkaCommands runs each line of testdata/commands/*.txt four times: by Kafka's tool and by our command, on a broker of Apache Kafka and
// on one of ours. Both programs have to print the same lines and end with the same status on either broker, and so does Kafka's tool on both
// brokers. With -short it is the newest tools on our broker, and three of the files.
//
// In a line, @ is a prefix that each program has for its names; $B and $Z are the broker and its ZooKeeper, $F the last file. Marks in front:
//
//	2 3 4    only these major releases
//	!        Kafka's tool ends with status 1; without it, with 0
//	loses    Kafka's tool ends with status 0 although it has lost a record, and ours with 1
//	sorted   Kafka's tool prints lines in the order of a hash table
//	numbers  they are measured
//	glued3   3.9.1 leaves out the line ends of this table, and we do not: words are compared, in any order
//	status   only the status is compared
//	broker   the words are the broker's own: between brokers only the status is compared
//	apache   only on Apache's broker
func TestKafkaCommands(t *testing.T) {
	releases := []string{"4.4.0", "3.9.1", "2.7.1"}
	stories := []string{"topics", "groups", "configs", "console", "offsets", "acls", "zookeeper", "perf", "replicas", "shares"}
	if testing.Short() {
		releases, stories = releases[:1], stories[:3]
	}
	links := harness.LinkScripts(t)
	t.Run("signals", func(t *testing.T) { signalConsumers(t, links) })
	for _, release := range releases {
		t.Run(release, func(t *testing.T) {
			jars := kafkaToolJars(t, release)
			theirs, ours := apacheScripts(t, jars), ourScripts(links, release)
			brokers := []*scriptBroker{startOurScriptBroker(t, 1)}
			if !testing.Short() {
				brokers = append(brokers, startApacheScriptBroker(t, release, jars))
			}
			for _, story := range stories {
				t.Run(story, func(t *testing.T) { compareScripts(t, readScriptLines(t, story, release), brokers, theirs, ours) })
			}
			if !testing.Short() {
				t.Run("moves", func(t *testing.T) {
					compareScripts(t, readScriptLines(t, "moves", release), []*scriptBroker{startOurScriptBroker(t, 2)}, theirs, ours)
				})
			}
			t.Run("files", func(t *testing.T) {
				for _, b := range brokers {
					compareDumps(t, release, b, theirs, ours)
				}
			})
		})
	}
}

type scriptLine struct {
	place, release string
	marks, words   []string
	stdin          string
}

func (l scriptLine) is(mark string) bool { return slices.Contains(l.marks, mark) }

var scriptWord = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|'[^']*'|\S+`)

func readScriptLines(t *testing.T, story, release string) (all []scriptLine) {
	text, err := os.ReadFile("testdata/commands/" + story + ".txt")
	require.NoError(t, err)
	for i, line := range strings.Split(string(text), "\n") {
		l := scriptLine{place: fmt.Sprintf("%s.txt:%d: %s", story, i+1, line), release: release[:1]}
		if marks, rest, _ := strings.Cut(line, "]"); strings.HasPrefix(line, "[") {
			l.marks, line = strings.Fields(marks[1:]), rest
		}
		if line == "" || line[0] == '#' || (l.is("2") || l.is("3") || l.is("4")) && !l.is(l.release) {
			continue
		}
		for _, word := range scriptWord.FindAllString(line, -1) {
			if word[0] == '"' {
				word, err = strconv.Unquote(word)
				require.NoError(t, err, l.place)
			}
			l.words = append(l.words, strings.Trim(word, "'"))
		}
		if n := slices.Index(l.words, "<"); n >= 0 {
			l.words, l.stdin = l.words[:n], l.words[n+1]
		}
		all = append(all, l)
	}
	if len(all) == 0 {
		t.Skip("the release has none of this")
	}
	return all
}

func compareScripts(t *testing.T, lines []scriptLine, brokers []*scriptBroker, theirs, ours scriptRunner) {
	var reference [][]scriptResult
	for _, b := range brokers {
		want, got := playScript(t, lines, b, theirs, theirPrefix), playScript(t, lines, b, ours, ourPrefix)
		reference = append(reference, want)
		commands, printed := 0, 0
		for i, l := range lines {
			if scriptClasses[l.words[0]] == "" || l.is("apache") && !b.apache {
				continue
			}
			commands, printed = commands+1, printed+strings.Count(got[i].stdout, "\n")
			if (want[i].status != 0) != l.is("!") {
				t.Errorf("%s\nApache's broker: %t; Kafka's tool ends with %d: %.300s %.600s", l.place, b.apache, want[i].status, want[i].stdout, want[i].stderr)
			}
			if l.is("loses") {
				require.Equal(t, 1, got[i].status, l.place)
				got[i].status = want[i].status
			}
			l.compare(t, fmt.Sprint("Kafka's tool and ours; Apache's broker: ", b.apache), want[i], got[i], scriptValues)
		}
		t.Logf("Apache's broker: %t; %d commands, %d lines of output", b.apache, commands, printed)
	}
	for i, l := range lines {
		if l.is("broker") {
			l.marks = append(slices.Clone(l.marks), "status")
		}
		if len(brokers) > 1 && !l.is("apache") {
			l.compare(t, "Kafka's tool on Apache's broker and on ours", reference[1][i], reference[0][i], slices.Concat(scriptValues, brokerValues))
		}
	}
}

type scriptMask struct {
	*regexp.Regexp
	with string
}

func masking(expr, with string) scriptMask { return scriptMask{regexp.MustCompile(expr), with} }

// scriptValues differ from run to run; the last is Kafka's notices about flags that it will remove, which we do not print.
var scriptValues = []scriptMask{
	masking(`TopicId: (\S{22}|\S*@\S*)`, "TopicId: ID"),   // a random id can contain the prefix, which has become @
	masking(`(successfully: .*), '\n`, "$1\n"),            // a slip of 3.9.1
	masking(`"log_dirs":\["/[^"]*"`, `"log_dirs":["any"`), // we do not name them
	masking(`(Cluster ID): \S+`, "$1"),
	masking(`\t[\d ]{10,}(\tCompleteCommit)`, "\tPRODUCER$1"),
	masking(`Time:\d{13}`, "Time:NOW"),
	masking(`(member|static)-[-0-9a-f]{32,36}`, "$1-ID"),
	masking(`(?m)^(\S+ +(?:\S+ +)*?)[-\w+/=]{22,24}( +/127)`, "${1}ID$2"),
	masking(`(?m)^\d+ records sent, .* max latency\.\n`, ""), // on a slow machine
	masking(`(?m)^((Warning:|Option) .* deprecated|Use --bootstrap-server instead).*\n`, ""),
}

// brokerValues differ between brokers.
var brokerValues = []scriptMask{
	masking(`127.0.0.1:\d+`, "ADDRESS"),
	masking(`  +`, "  "), // columns grow with the ids of members, and ours are shorter
	masking(`"logDir":"[^"]*"`, "DIR"),
	masking(`DEFAULT_CONFIG:log.retention.hours=-1`, "DEFAULT_CONFIG:log.retention.hours=168"), // ours keep records on a disk
	masking(`Elr: N/A`, "Elr: "),                                  // Apache's on ZooKeeper
	masking(`,min.insync.replicas=1|min.insync.replicas=1,?`, ""), // 4.4 sets it for the cluster
	masking(` +\t`, "\t"),                                         // columns grow with the ids of producers, and ours are longer
}

var (
	scriptPairs  = regexp.MustCompile(`(?m)(Configs: | are )(\S+=.*)$`)
	scriptNumber = regexp.MustCompile(`\d+(\.\d+)?|Infinity|NaN`)
	scriptNotice = regexp.MustCompile(`(?m)^(Processed a total of|Consumer group ').*$`)
)

// text is what is compared of a result: status, standard output, and the two lines of standard error that scripts look for.
func (l scriptLine) text(r scriptResult, masks []scriptMask) []string {
	out := scriptPairs.ReplaceAllStringFunc(r.stdout, func(s string) string { // in the order of a hash table
		m := scriptPairs.FindStringSubmatch(s)
		comma := regexp.MustCompile(`, ?`).FindString(m[2] + ",")
		return m[1] + strings.Join(slices.Sorted(strings.SplitSeq(m[2], comma)), comma)
	})
	for _, m := range masks {
		out = m.ReplaceAllString(out, m.with)
	}
	if l.is("numbers") {
		out = scriptNumber.ReplaceAllString(strings.ReplaceAll(out, ", -", ", "), "N") // 2.7.1 measures negative times
	}
	lines := strings.Split(out, "\n")
	switch {
	case l.is("status"):
		lines = nil
	case l.is("glued" + l.release):
		lines = slices.Sorted(strings.FieldsSeq(out))
	case l.is("sorted"):
		for i := range lines {
			lines[i] = strings.TrimSpace(lines[i]) // the first and the last line of a list of ACLs have a blank more
		}
		slices.Sort(lines)
		lines = append(lines, fmt.Sprint(len(out), " bytes"))
	}
	return slices.Concat([]string{fmt.Sprint("status ", r.status)}, lines, scriptNotice.FindAllString(r.stderr, -1))
}

func (l scriptLine) compare(t *testing.T, what string, first, second scriptResult, masks []scriptMask) {
	t.Helper()
	a, b := l.text(first, masks), l.text(second, masks)
	if slices.Equal(a, b) {
		return
	}
	for len(a) > 0 && len(b) > 0 && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	t.Errorf("%s\n%s differ from here on:\n%.900q %.200q\n%.900q %.200q", l.place, what, a[:min(len(a), 3)], first.stderr, b[:min(len(b), 3)], second.stderr)
}

const theirPrefix, ourPrefix = "qqx", "qqy"

// playScript runs the lines, and removes the groups and topics that they leave.
func playScript(t *testing.T, lines []scriptLine, b *scriptBroker, run scriptRunner, prefix string) []scriptResult {
	file := filepath.Join(t.TempDir(), "file")
	expand := strings.NewReplacer("@", prefix, "$B", b.addr, "$Z", b.zookeeper, "$F", file)
	back := strings.NewReplacer(prefix, "@", file, "$F")
	results := make([]scriptResult, len(lines))
	var leave func()
	for i, l := range lines {
		if l.is("apache") && !b.apache {
			continue
		}
		w := strings.Split(expand.Replace(strings.Join(l.words, "\x00")), "\x00")
		switch w[0] {
		case "file":
			require.NoError(t, os.WriteFile(file, []byte(w[1]), 0o600))
		case "join":
			leave = b.join(t, w[1], w[2], w[3])
		case "leave":
			leave()
		case "transact":
			b.transactions(t, w[1])
		case "barrier":
			b.barrier(t)
		case "broker-config":
			harness.Eventually(t, "the broker has applied its setting", func() bool {
				entries, _ := b.client.DescribeBrokerConfigs(t.Context(), 1)
				return slices.ContainsFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == w[1] && e.Value == w[2] })
			})
		case "count-acls":
			harness.Eventually(t, "the broker has read the ACLs", func() bool {
				all, err := b.client.DescribeACLs(t.Context(), mq.ACLFilter{})
				return err == nil && strconv.Itoa(len(all)) == w[1]
			})
		case "replicas":
			harness.Eventually(t, "the partition has these replicas", func() bool {
				info, err := b.client.DescribeTopic(t.Context(), w[1])
				return err == nil && fmt.Sprint(info.Partitions[0].Replicas) == w[2]
			})
		case "partitions":
			b.awaitPartitions(t, w[1], w[2])
		default:
			if n := slices.Index(w, "--topic-id"); n > 0 && strings.HasPrefix(w[n+1], prefix) {
				w[n+1] = b.topicID(t, w[n+1])
			}
			r := run(t, l.stdin, w...)
			results[i] = scriptResult{r.status, back.Replace(r.stdout), back.Replace(r.stderr)}
			if prefix == theirPrefix && !slices.Contains(w, "--describe") && slices.Contains([]string{"topics", "configs", "acls", "reassign-partitions"}, w[0]) {
				b.barrier(t)
			}
		}
	}
	b.clear(t, prefix)
	return results
}

func (b *scriptBroker) clear(t *testing.T, prefix string) {
	ctx := harness.Context(t)
	groups, err := b.client.ListGroups(ctx)
	require.NoError(t, err)
	for _, g := range groups {
		harness.Eventually(t, "group "+g.Group+" is deleted", func() bool { return !errors.Is(b.client.DeleteGroups(ctx, g.Group), mq.ErrNonEmptyGroup) })
	}
	topics, err := b.client.Topics(ctx)
	require.NoError(t, err)
	for _, topic := range topics {
		if strings.HasPrefix(topic.Name, prefix) {
			require.NoError(t, b.client.DeleteTopics(ctx, topic.Name))
			b.awaitPartitions(t, topic.Name, "0")
		}
	}
}

// awaitPartitions waits until a topic has so many that answer.
func (b *scriptBroker) awaitPartitions(t *testing.T, topic, count string) {
	harness.Eventually(t, topic+" has "+count+" partitions", func() bool {
		if _, err := b.client.DescribeTopic(t.Context(), topic); err != nil {
			return count == "0"
		}
		ends, _ := b.client.ListOffsets(t.Context(), topic, mq.OffsetLatest)
		return strconv.Itoa(len(ends)) == count
	})
}

// join starts a member that consumes nothing: classic, static or consumer (KIP-848).
func (b *scriptBroker) join(t *testing.T, group, topic, kind string) (leave func()) {
	opts := []kgo.Opt{kgo.SeedBrokers(b.addr), kgo.ClientID("member"), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit(), kgo.Balancers(kgo.RangeBalancer())}
	switch kind {
	case "static":
		opts = append(opts, kgo.InstanceID("static"))
	case "consumer":
		opts = append(opts, kgo.ServerSideBalancer())
	}
	cl, err := kgo.NewClient(opts...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	harness.Eventually(t, "the member has its partitions", func() bool {
		g, _ := b.client.DescribeGroup(t.Context(), group)
		return g.State == "Stable" && len(g.Members) == 1 && len(g.Members[0].Assigned) > 0
	})
	return func() {
		if cl.Close(); kind == "static" {
			_, err := b.client.RoundTrip(harness.Context(t), 1, &kmsg.LeaveGroupRequest{Version: 4, Group: group, Members: []kmsg.LeaveGroupRequestMember{{InstanceID: &kind}}})
			require.NoError(t, err)
		}
	}
}

// transactions writes "aborted" and "committed", and returns when both markers are in the log.
func (b *scriptBroker) transactions(t *testing.T, topic string) {
	ctx := harness.Context(t)
	p, err := b.client.NewProducer(mq.ProducerConfig{TransactionalID: topic})
	require.NoError(t, err)
	defer p.Close()
	require.ErrorIs(t, p.Transact(ctx, func(tx *mq.Transaction) error {
		return errors.Join(tx.Send(&mq.Record{Topic: topic, Value: []byte("aborted")}), p.Flush(ctx), context.Canceled)
	}), context.Canceled)
	last := &mq.Record{Topic: topic, Value: []byte("committed")}
	require.NoError(t, p.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(last) }))
	harness.Eventually(t, "the marker is written", func() bool {
		ends, _ := b.client.ListOffsets(ctx, topic, mq.OffsetLatest)
		return ends[0].Offset == last.Offset+2
	})
}
