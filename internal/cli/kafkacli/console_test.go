//go:build integration

package kafkacli

import (
	"context"
	"fmt"
	"io"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// start runs a command until the function that it returns interrupts it.
func (sh *shell) start(line string, stdin io.Reader) (interrupt func() result) {
	ctx, cancel := context.WithCancel(sh.t.Context())
	ended := make(chan result, 1)
	go func() { ended <- sh.exec(ctx, line, stdin, io.Discard) }()
	return func() result {
		cancel()
		return <-ended
	}
}

func TestOnlyPrintedRecordsAreCommitted(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a")
		sh.ok("console-producer $B --topic a", "0", "1", "2", "3", "4")
		const consume = "console-consumer $B --topic a --group g --from-beginning --timeout-ms 1000"
		failing := func(at string, err error) result {
			return sh.exec(t.Context(), consume, nil, writerFunc(func(b []byte) (int, error) {
				time.Sleep(3 * time.Second)
				if string(b) == at { // a slow reader is no timeout
					return 0, err
				}
				return len(b), nil
			}))
		}
		r := failing("2\n", syscall.EPIPE)
		require.Equal(t, result{0, "0\n1\n", r.stderr}, r)
		r = failing("3\n", syscall.ENOSPC)
		require.Equal(t, result{1, "2\n", r.stderr}, r)
		sh.fails(consume+" --value-deserializer org.apache.kafka.common.serialization.LongDeserializer", "a-0 at offset 3")
		require.Equal(t, "3\n", sh.ok(consume+" --max-messages 1"))
		require.Equal(t, "4\n", sh.ok(consume))
	})
}

func TestInterruptedProducerWritesWholeLines(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a")
		r, w := io.Pipe()
		defer w.Close()
		interrupt := sh.start("console-producer $B --topic a --timeout 60000", r)
		fmt.Fprint(w, "whole\nhal")
		time.Sleep(time.Second)
		require.Equal(t, interrupted, interrupt().status)
		require.Equal(t, "whole\n", sh.ok("console-consumer $B --topic a --from-beginning --timeout-ms 1000"))
	})
}

func TestLongLines(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a --config max.message.bytes=20000")
		many := strings.Repeat(strings.Repeat("x", 99)+"\n", 1000) // Java's batches would fit
		r := sh.run("console-producer $B --topic a --timeout 1000", many+strings.Repeat("y", 1<<20), strings.Repeat("z", 30000), "last")
		require.Contains(t, r.stderr, "line 1001 is longer")
		require.Contains(t, r.stderr, "2 of 1003 records failed")
		require.Equal(t, 1, r.status)
		require.True(t, many+"last\n" == sh.ok("console-consumer $B --topic a --from-beginning --timeout-ms 1000"))
	})
}

func TestIncludeFollowsNewTopics(t *testing.T) {
	for _, group := range []string{"", "--group g", "--group g --command-property enable.auto.commit=false"} {
		withShell(t, oneBroker, func(t *testing.T, sh *shell) {
			interrupt := sh.start("console-consumer $B --include a.* "+group, nil)
			for _, name := range []string{"a1", "ba", "a2", "a1"} {
				time.Sleep(time.Second)
				sh.ok("topics $B --create --if-not-exists --topic " + name)
				sh.ok("console-producer $B --topic "+name, name)
				time.Sleep(matchEvery)
			}
			require.Equal(t, result{interrupted, "a1\na2\na1\n", "Processed a total of 3 messages\n"}, interrupt(), group)
		})
	}
}

func TestLinesCostNoAllocations(t *testing.T) {
	f, err := parseFlags(consoleProducerTool.flags, strings.Fields("--property parse.key=true --property print.key=true --property print.offset=true"))
	require.NoError(t, err)
	s, err := f.readSettings("", "reader-property")
	require.NoError(t, err)
	parser, err := newLineParser(s)
	require.NoError(t, err)
	format, r, in, out := defaultFormatter(s, noDelivery), new(mq.Record), []byte("k\tv"), []byte(nil)
	require.Zero(t, testing.AllocsPerRun(100, func() {
		_ = parser.parse(in, r)
		out, _ = format(out[:0], r)
	}))
	require.Equal(t, "Offset:0\tk\tv\n", string(out))
}

func TestProgressMakesWayForOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var terminal strings.Builder
		s := newScreen(&terminal, &terminal)
		s.startProgress(12)
		s.setActivity("working hard")
		time.Sleep(progressAfter / 2)
		s.printf("early\n")
		time.Sleep(progressAfter/2 + progressEvery/2)
		s.printf("late\n")
		time.Sleep(progressEvery)
		s.stopProgress()
		const shown = eraseLine + "1s  working" + eraseLine
		require.Equal(t, "early\n"+shown+"late\n"+shown, terminal.String())
	})
}

// The clock is synctest's, so that the figures are exact.
func TestMeasurements(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a")
		for _, more := range []string{"", "--transaction-duration-ms 300"} {
			out := sh.ok("perf-producer $B --topic a --num-records 51 --record-size 1024 --throughput 10 --reporting-interval 2000 --print-metrics " + more)
			require.Regexp(t, `\n20 records sent, 10.0 records/sec \(0.01 MB/sec\).*\n51 records sent, 10.\d+ records/sec`, out)
			require.Contains(t, out, "record-send-total:{client-id=perf-producer-client}  : 51.000\n")
		}
		require.Regexp(t, `^WARNING: .*\n\d{4}, \d{4}, 0.0996, [\d.]+, 102, `,
			sh.ok("perf-consumer $B --topic a --messages 200 --timeout 2000 --hide-header --date-format yyyy --command-property isolation.level=read_committed --command-property group.id=billing"))
		require.NotContains(t, sh.ok("consumer-groups $B --list"), "billing")
	})
	var latencies recordStats
	for millis := range 1000 {
		latencies.add(float64(999-millis), 1)
	}
	require.Equal(t, []int{500, 990, 999}, []int{latencies.percentile(0.5), latencies.percentile(0.99), latencies.percentile(0.999)})
	require.Equal(t, 499.5, latencies.mean())
}

func TestConsoleConsumerShowsRedrivenCopies(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic orders")
		producer, err := sh.Connect().NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		onlyForAQueue := []mq.Header{{Key: "vivarium.queue.only", Value: []byte("orders")}}
		require.NoError(t, producer.SendSync(t.Context(), &mq.Record{Topic: "orders", Value: []byte("copy"), Headers: onlyForAQueue}))
		for _, source := range []string{"--topic orders", "--topic orders --group g", "--include orders --group h"} {
			require.Equal(t, "copy\n", sh.ok("console-consumer $B --from-beginning --max-messages 1 --timeout-ms 10000 "+source), source)
		}
	})
}
