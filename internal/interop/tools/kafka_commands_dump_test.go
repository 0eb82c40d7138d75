package tools

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal"
)

func (b *scriptBroker) topicID(t *testing.T, topic string) string {
	info, err := b.client.DescribeTopic(harness.Context(t), topic)
	require.NoError(t, err)
	return base64.RawURLEncoding.EncodeToString(info.ID[:])
}

const firstApacheSegment = "00000000000000000000"

// firstSegment returns the first segment of a topic's partition 0, and its batches. Our broker's is a file that Kafka's tool cannot read.
func (b *scriptBroker) firstSegment(t *testing.T, topic string) (file string, batches []byte) {
	if b.apache {
		file = filepath.Join(b.dir, topic+"-0", firstApacheSegment+".log")
		batches, err := os.ReadFile(file)
		require.NoError(t, err)
		return file, batches
	}
	dir := filepath.Join(b.dir, "topics", b.topicID(t, topic), "0", "log")
	l, err := wal.Open(dir, wal.Config{ReadOnly: true})
	require.NoError(t, err)
	defer l.Close()
	first := l.Segments()[0]
	for r, err := range l.All(0) {
		if require.NoError(t, err); r.Key <= first.Last {
			batches = append(batches, r.Payload...)
		}
	}
	return filepath.Join(dir, first.File), batches
}

// writeAllKinds fills the topic "dumped" with batches of every codec, nulls, headers and transactions, and has Apache Kafka end the segment.
func (b *scriptBroker) writeAllKinds(t *testing.T) {
	ctx := harness.Context(t)
	require.NoError(t, b.client.CreateTopic(ctx, mq.TopicSpec{Name: "dumped", Configs: map[string]string{"index.interval.bytes": "100", "segment.ms": "600000"}}))
	var p *mq.Producer
	for codec := range mq.CompressionZstd + 1 {
		var err error
		p, err = b.client.NewProducer(mq.ProducerConfig{Compression: codec, DisableIdempotence: codec > mq.CompressionNone, Linger: 10 * time.Millisecond})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(ctx,
			&mq.Record{Topic: "dumped", Key: []byte("ключ"), Value: bytes.Repeat([]byte("long "), 40), Headers: []mq.Header{{Key: "a"}, {Key: "b"}}},
			&mq.Record{Topic: "dumped", Key: []byte("deleted")}, &mq.Record{Topic: "dumped", Value: []byte{}}))
	}
	b.transactions(t, "dumped")
	require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "dumped", Timestamp: time.Now().Add(20 * time.Minute)}))
	require.NoError(t, b.client.CommitOffsets(ctx, "dumped", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "dumped"}: {Offset: 3, Metadata: "<&>"}}))
	b.join(t, "dumped", "dumped", "classic")()
	require.NoError(t, b.client.DeleteGroups(ctx, "dumped"))
}

// compareDumps has both programs print the very same bytes, so that values are compared too.
func compareDumps(t *testing.T, release string, b *scriptBroker, theirs, ours scriptRunner) {
	b.writeAllKinds(t)
	commands, printed := 0, 0
	same := func(command, theirFile, ourFile string, marks ...string) {
		want, got := theirs(t, "", strings.Fields(command+" "+theirFile)...), ours(t, "", strings.Fields(command+" "+ourFile)...)
		require.Zero(t, want.status, "%s: %.500s", command, want.stderr)
		require.NotEmpty(t, want.stdout, command)
		require.NotContains(t, got.stderr, "Mismatch")
		commands, printed = commands+1, printed+strings.Count(got.stdout, "\n")
		got.stdout = strings.Replace(got.stdout, ourFile, theirFile, 1)
		scriptLine{place: command + " " + ourFile, marks: marks}.compare(t, "Kafka's tool and ours", want, got, dumpMasks)
	}
	copied := filepath.Join(t.TempDir(), firstApacheSegment+".log")
	dump := func(topic, flags string) {
		file, batches := b.firstSegment(t, topic)
		require.NoError(t, os.WriteFile(copied, batches, 0o600))
		if topic != "dumped" {
			file = copied // the coordinator may write more meanwhile
		}
		same("dump-log "+flags+" --files", copied, file)
	}
	for _, flags := range []string{"", "--deep-iteration", "--print-data-log"} {
		dump("dumped", flags)
	}
	if release > "3" {
		dump("dumped", "--print-data-log --skip-record-metadata")
		dump("dumped", "--max-bytes 500")
	}
	if release > "4" {
		if dump("__consumer_offsets", "--offsets-decoder"); b.apache {
			dump("__transaction_state", "--transaction-log-decoder")
		}
	}
	file, batches := b.firstSegment(t, "dumped")
	batches[100]++
	require.NoError(t, os.WriteFile(copied, batches[:len(batches)-5], 0o600))
	same("dump-log --files", copied, copied)
	if b.apache {
		base := strings.TrimSuffix(file, ".log")
		for _, flags := range []string{"", "--verify-index-only", "--index-sanity-check"} {
			same(fmt.Sprintf("dump-log %s --files %s.index,%[2]s.timeindex,%[2]s.txnindex", flags, base), "", "")
		}
		snapshots, _ := filepath.Glob(filepath.Join(filepath.Dir(file), "*.snapshot"))
		same("dump-log --files "+strings.Join(snapshots, ","), "", "")
	}
	format := func(topic, class string) {
		ends, err := b.client.ListOffsets(harness.Context(t), topic, mq.OffsetLatest)
		require.NoError(t, err)
		for partition, end := range ends {
			if end.Offset > 0 {
				same(fmt.Sprintf("console-consumer --bootstrap-server %s --topic %s --partition %d --from-beginning --max-messages %d --formatter %s", b.addr, topic, partition, end.Offset, class), "", "")
			}
		}
	}
	if release < "3" {
		format("__consumer_offsets", "kafka.coordinator.group.GroupMetadataManager$OffsetsMessageFormatter")
	} else {
		format("__consumer_offsets", "org.apache.kafka.tools.consumer.OffsetsMessageFormatter")
		format("__consumer_offsets", "org.apache.kafka.tools.consumer.GroupMetadataMessageFormatter")
	}
	if release > "4" || release > "3" && b.apache { // our broker writes fields that 3.9 leaves out
		format("__transaction_state", "org.apache.kafka.tools.consumer.TransactionLogMessageFormatter")
	}
	t.Logf("Apache's broker: %t; %d commands, %d lines of output", b.apache, commands, printed)
}

// dumpMasks leave out what --offsets-decoder is known not to decode, and give each record of a formatter a line.
var dumpMasks = []scriptMask{
	masking(`key: (\{"type":"([3-9]|\d\d)"|Unknown record type ([3-9]|\d\d) ).*`, "key: OF ANOTHER TYPE"),
	masking(`(payload: .*"subscription":).*`, "$1"),
	masking(`\}\{"key"`, "}\n{\"key\""),
}
