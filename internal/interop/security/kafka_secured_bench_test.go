package security

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/mq"
)

// processorTime is what processes have used, by /proc; 0 stands for none.
func processorTime(b *testing.B, pids ...int) (sum time.Duration) {
	for _, pid := range pids {
		if pid == 0 {
			continue
		}
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		require.NoError(b, err)
		for _, field := range strings.Fields(string(stat))[13:15] {
			ticks, err := strconv.Atoi(field)
			require.NoError(b, err)
			sum += time.Duration(ticks) * 10 * time.Millisecond
		}
	}
	return sum
}

// BenchmarkKafkaOverTLS has franz-go produce and consume records of 1 KB as a user under ACLs, with TLS and without, on one broker that writes to the page cache.
// As much goes unmeasured before, for the JVM's compiler. Processor time is that of client and broker together.
//
//	go test -run '^$' -bench KafkaOverTLS -benchtime 1x
func BenchmarkKafkaOverTLS(b *testing.B) {
	const records, size = 600_000, 1000
	for _, release := range []string{"ours", "3.9.1"} {
		b.Run(release, func(b *testing.B) {
			s := startSecured(b, release, "log.flush.interval.messages=9223372036854775807\nnum.network.threads=3\nnum.io.threads=8\nlog.segment.delete.delay.ms=0\n")
			s.grant(b, mq.ACL{Principal: "User:alice", Operation: mq.ACLAll, Resource: mq.ACLTopic, Name: "*"})
			secure := attempt{listener: "LOGIN", mechanism: "PLAIN", user: "alice", secret: "right"}
			for i, a := range []attempt{secure, secure, {listener: "ANYBODY", mechanism: "OAUTHBEARER", secret: s.token(b, "alice", "")}} {
				ctx, topic := b.Context(), fmt.Sprint("bench", i)
				require.NoError(b, s.root.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 6}))
				c, err := kgo.NewClient(append(s.franzOptions(b, a, &dialCounter{}), kgo.MetadataMinAge(10*time.Millisecond))...)
				require.NoError(b, err)
				measure := func(what string, work func()) {
					began, used := time.Now(), processorTime(b, os.Getpid(), s.pid)
					if work(); i > 0 {
						const mb = records * size / 1e6
						b.Logf("%-14s %s: %4.0f MB/s, %4.0f MB a second of processor time", a.protocol(), what, mb/time.Since(began).Seconds(), mb/(processorTime(b, os.Getpid(), s.pid)-used).Seconds())
					}
				}
				measure("produce", func() {
					value, first := make([]byte, size), kgo.AbortingFirstErrPromise(c)
					for range records {
						c.Produce(ctx, &kgo.Record{Topic: topic, Value: value}, first.Promise())
					}
					require.NoError(b, first.Err())
				})
				measure("consume", func() {
					c.AddConsumeTopics(topic)
					for got := 0; got < records; {
						fetches := c.PollFetches(ctx)
						require.NoError(b, fetches.Err())
						got += fetches.NumRecords()
					}
				})
				c.Close()
				require.NoError(b, s.root.DeleteTopics(ctx, topic))
			}
		})
	}
}
