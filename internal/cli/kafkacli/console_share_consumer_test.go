//go:build integration

package kafkacli

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

const (
	shareConsume    = "console-share-consumer $B --topic a --group g --timeout-ms 2000 "
	shareFromOldest = "configs $B --alter --group g --add-config share.auto.offset.reset=earliest"
)

func TestShareConsumerAcknowledgesWhatItPrints(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a")
		sh.ok(shareFromOldest)
		sh.ok("console-producer $B --topic a --compression-codec zstd", "0", "1", "2", "3", "4", "5")
		const counted = shareConsume + "--property print.delivery=true --max-messages 1 "
		require.Equal(t, "Delivery:1\t0\n", sh.ok(counted+"--release"))
		require.Equal(t, "Delivery:2\t0\n", sh.ok(counted))
		require.Equal(t, "Delivery:1\t1\n", sh.ok(counted+"--reject"))

		r := sh.exec(t.Context(), shareConsume, nil, writerFunc(func(b []byte) (int, error) {
			time.Sleep(3 * time.Second)
			if string(b) == "3\n" { // a slow reader is no timeout
				return 0, syscall.EPIPE
			}
			return len(b), nil
		}))
		require.Equal(t, result{0, "2\n", r.stderr}, r)
		const unfit = shareConsume + "--value-deserializer org.apache.kafka.common.serialization.LongDeserializer "
		sh.fails(unfit, "a-0 at offset 3")
		require.Empty(t, sh.ok(unfit+"--reject-message-on-error --max-messages 1"))

		r = sh.run(shareConsume)
		require.Equal(t, result{0, "4\n5\n", r.stderr}, r)
		require.Regexp(t, `TimeoutException.*\nProcessed a total of 2 messages\n$`, r.stderr)
		require.Empty(t, sh.ok(shareConsume))
		require.Contains(t, sh.ok("share-groups $B --describe --group g --state"), "Empty")

		sh.fails(shareConsume+"--release --reject", "--release cannot be used with --reject")
		sh.fails(shareConsume+"--command-property group.id=h", "contradicts --group")
		sh.fails("kafka-console-share-consumer.sh $B", "--topic is missing")
	})
}

func TestShareConsumerRejectsIntoDeadLetters(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a")
		sh.ok("topics $B --create --topic dead --config errors.deadletterqueue.group.enable=true")
		sh.ok(shareFromOldest + ",queue.dead.letters=dead")
		sh.ok("console-producer $B --topic a", "good", "bad")
		require.Equal(t, "good\n", sh.ok(shareConsume+"--max-messages 1"))
		require.Equal(t, "bad\n", sh.ok(shareConsume+"--reject"))
		require.Equal(t, "bad\n", sh.ok("console-consumer $B --topic dead --from-beginning --timeout-ms 2000"))
	})
}

// Like the script, the command leaves the group's settings alone: a new group starts at the end of the topic.
func TestShareConsumerStartsAtTheEnd(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a")
		sh.ok("console-producer $B --topic a", "before")
		interrupt := sh.start("console-share-consumer $B --topic a", nil)
		time.Sleep(3 * time.Second)
		sh.ok("console-producer $B --topic a", "after")
		synctest.Sleep(time.Second)
		require.Equal(t, result{interrupted, "after\n", "Processed a total of 1 messages\n"}, interrupt())
		require.Equal(t, "console-share-consumer\n", sh.ok("share-groups $B --list"))
	})
}

func TestShareConsumerOutlivesBrokers(t *testing.T) {
	withShell(t, mq.ClusterConfig{Brokers: 3}, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a --partitions 3 --replication-factor 3")
		sh.ok(shareFromOldest)
		interrupt := sh.start("console-share-consumer $B --topic a --group g", nil)
		var want []string
		for id := range int32(3) {
			time.Sleep(3 * time.Second)
			sh.Kill(id + 1)
			lines := []string{fmt.Sprint(id, "a"), fmt.Sprint(id, "b"), fmt.Sprint(id, "c")}
			sh.ok("console-producer $B --topic a --command-property partitioner.class=RoundRobinPartitioner", lines...)
			want = append(want, lines...)
			time.Sleep(3 * time.Second)
			sh.Restart(id + 1)
		}
		synctest.Sleep(3 * time.Second)
		// A record whose acknowledgement was lost with its leader may come twice.
		require.Equal(t, want, slices.Compact(slices.Sorted(strings.FieldsSeq(interrupt().stdout))))
	})
}

func TestShareConsumerMeasurement(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a")
		sh.ok(shareFromOldest)
		sh.ok("perf-producer $B --topic a --num-records 1200 --record-size 1024 --throughput -1")
		const measure = "perf-share-consumer $B --topic a --group g --date-format yyyy --timeout 2000 --num-records 1024 "
		require.Regexp(t, `^start.time, .*\nShare consumer 1 .*\n\d{4}, \d{4}, 1.0000, \S+, \S+, 1024, \d+\n$`, sh.ok(measure+"--show-consumer-stats"))
		require.Regexp(t, `^WARNING: .*\n\d{4}, \d{4}, 0.1719, \S+, \S+, 176, \d+\n$`, sh.ok(measure+"--hide-header --fetch-size 4096"))
		sh.fails(measure+"--threads 2", "--threads 2")
	})
}

func TestGroupsOfAllTypes(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a")
		sh.ok(shareConsume)
		sh.ok("console-consumer $B --topic a --group c --timeout-ms 2000")
		list := func(flags string) string {
			return strings.Join(strings.Fields(sh.ok("groups $B --list " + flags))[3:], " ")
		}
		require.Equal(t, "c Classic consumer g Share share", list(""))
		for _, flags := range []string{"--share", "--group-type SHARE", "--protocol share"} {
			require.Equal(t, "g Share share", list(flags), flags)
		}
		require.Equal(t, "c Classic consumer", list("--consumer"))
		require.Empty(t, list("--streams"))
		require.JSONEq(t, `[{"group": "g", "type": "share", "protocol": "share"}]`, sh.ok("groups $B --list --share --json"))
		sh.fails("groups $B --list --group-type queue", "is none of")
		sh.fails("groups $B --list --share --protocol share", "cannot be used with")
	})
}

// Apache Kafka sends whole batches, and locks offsets that compaction has emptied.
func TestShareConsumerHandlesOnlyAcquiredRecords(t *testing.T) {
	var handled []int64
	m := &shareMember{consumption: &consumption{c: &call{flags: new(flags), ctx: t.Context()}, recordsMax: -1}}
	m.handleRecord = func(r *mq.Record, _ int) (int8, error) {
		handled = append(handled, r.Offset)
		return ackAccept, nil
	}
	acks := m.handleAcquired(0, batchAt(0, 1, 2, 5, 6, 7), []acquiredRange{{FirstOffset: 1, LastOffset: 5}, {FirstOffset: 7, LastOffset: 9}})
	require.NoError(t, m.recordErr)
	require.Equal(t, []int64{1, 2, 5, 7}, handled)
	var got []string
	for _, a := range acks {
		got = append(got, fmt.Sprint(a.FirstOffset, a.LastOffset, a.AcknowledgeTypes))
	}
	require.Equal(t, []string{"1 2 [1]", "3 4 [0]", "5 5 [1]", "7 7 [1]", "8 9 [0]"}, got)
}

// batchAt returns a batch with empty records at these offsets.
func batchAt(offsets ...int32) []byte {
	h := kmsg.RecordBatch{Magic: 2, NumRecords: int32(len(offsets)), LastOffsetDelta: slices.Max(offsets)}
	for _, offset := range offsets {
		r := kmsg.Record{OffsetDelta: offset}
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		h.Records = r.AppendTo(h.Records)
	}
	h.Length = int32(len(h.AppendTo(nil)) - batchPrefixLen)
	h.CRC = int32(crc32.Checksum(h.AppendTo(nil)[checksumStart:], castagnoli))
	return h.AppendTo(nil)
}
