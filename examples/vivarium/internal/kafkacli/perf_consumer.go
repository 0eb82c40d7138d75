package kafkacli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

var perfConsumerTool = &tool{
	name: "perf-consumer", script: "kafka-consumer-perf-test", about: "measures how fast records are read", run: perfConsumer,
	flags: []flag{
		bootstrapFlag,
		{"topic", "NAME", "the topic"},
		{"include", "REGEXP", "all topics that match"},
		{"num-records|messages", "LONG", "how many records to read"},
		{"group", "NAME", "the group; the default is a new one"},
		{"from-latest", "", "start at the end, unless the group has an offset"},
		{"timeout", "LONG", "end when no record has come for so many milliseconds; the default is 10000"},
		{"fetch-size", "INT", "sets max.partition.fetch.bytes"},
		{"show-detailed-stats", "", "print a line for each interval instead of one for all"},
		{"reporting-interval", "LONG", "its milliseconds; the default is 5000"},
		{"date-format", "PATTERN", "the default is " + defaultDateFormat},
		{"hide-header", "", "leave out the titles"},
		{"print-metrics", "", "print totals and rates as metrics too"},
		{"command-property", "KEY=VALUE…", "a property of the consumer"},
		{"command-config|consumer.config", "FILE", "properties of the consumer"},
		{"socket-buffer-size", "INT", noEffect},
		{"threads", "INT", noEffect},
		{"num-fetch-threads", "INT", noEffect},
	},
}

const (
	defaultDateFormat = "yyyy-MM-dd HH:mm:ss:SSS"
	perfConsumerID    = "perf-consumer-client"
)

// readMeter prints the reports of perf-consumer.
type readMeter struct {
	c          *call
	dateFormat string
	every      time.Duration // 0: there is one report, at the end

	records, bytes int64
	reported       tally // the totals at the last report, and its time

	unassigned time.Time    // since when the member has no partitions; the consumer's callbacks own it
	joining    atomic.Int64 // nanoseconds without partitions since the last report
}

func (m *readMeter) date(t time.Time) string {
	text, _ := formatDate(m.dateFormat, t)
	return text
}

func (m *readMeter) add(r *mq.Record) error {
	m.records++
	m.bytes += int64(len(r.Key) + len(r.Value))
	if m.every > 0 && time.Since(m.reported.since) >= m.every {
		m.report(time.Now())
	}
	return nil
}

func (m *readMeter) report(now time.Time) {
	records, bytes, d := m.records-m.reported.records, m.bytes-m.reported.bytes, now.Sub(m.reported.since)
	joining := min(time.Duration(m.joining.Swap(0)), d)
	first, second := m.date(m.reported.since), m.date(now)
	if m.every > 0 {
		first, second = second, "0"
	}
	m.c.printf("%s, %s, %.4f, %.4f, %d, %.4f, %d, %d, %.4f, %.4f\n", first, second, float64(m.bytes)/mebibyte, perSecond(bytes, d)/mebibyte, m.records, perSecond(records, d),
		joining.Milliseconds(), (d - joining).Milliseconds(), perSecond(bytes, d-joining)/mebibyte, perSecond(records, d-joining))
	m.reported = tally{since: now, records: m.records, bytes: m.bytes}
}

func perfConsumerConfig(c *call, m *readMeter) (mq.ConsumerConfig, error) {
	if _, err := formatDate(m.dateFormat, time.Now()); err != nil {
		return mq.ConsumerConfig{}, usagef("--date-format: %v", err)
	}
	// Ignore the group.id of the properties file: a measurement would move the offsets of the application that owns it.
	c.props.set("group.id", cmp.Or(c.text("group"), fmt.Sprint("perf-consumer-", rand.Uint32())), "--group")
	cfg, err := consumerConfig(c.props, "earliest")
	if cfg.AutoOffsetReset = mq.ResetEarliest; c.has("from-latest") {
		cfg.AutoOffsetReset = mq.ResetLatest
	}
	cfg.OnRevoked = func(_ context.Context, k *mq.Consumer, partitions []mq.TopicPartition) {
		if len(k.Assignment()) <= len(partitions) {
			m.unassigned = time.Now()
		}
	}
	cfg.OnAssigned = func(context.Context, *mq.Consumer, []mq.TopicPartition) {
		if !m.unassigned.IsZero() {
			m.joining.Add(int64(time.Since(m.unassigned)))
			m.unassigned = time.Time{}
		}
	}
	return cfg, cmp.Or(c.oneOf("topic", "include"), c.oneOf("num-records"), c.atLeast(0, "num-records"), c.atLeast(1, "reporting-interval"), err)
}

func perfConsumer(c *call) error {
	m := &readMeter{c: c, dateFormat: cmp.Or(c.text("date-format"), defaultDateFormat)}
	cfg, err := perfConsumerConfig(c, m)
	if err != nil {
		return err
	}
	k := &consumption{c: c, cfg: cfg, limit: c.number("num-records", 0), idle: milliseconds(c.number("timeout", 10_000)), each: m.add}
	if err := k.connect(perfConsumerID); err != nil {
		return err
	}
	titles := "start.time, end.time"
	if c.has("show-detailed-stats") {
		titles, m.every = "time, threadId", milliseconds(c.number("reporting-interval", 5000))
	}
	if !c.has("hide-header") {
		c.printf("%s, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, rebalance.time.ms, fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec\n", titles)
	}
	c.progress(func() string { return progressLine(k.done.Load(), k.limit, "records") })
	began := time.Now()
	m.reported.since, m.unassigned = began, began
	if err := k.run(); errors.Is(err, errIdle) {
		c.printf("WARNING: Exiting before consuming the expected number of %s: timeout (%d ms) exceeded. You can use the --timeout option to increase the timeout.\n",
			since(c, kafka4, "records", "messages"), k.idle.Milliseconds())
	} else if err != nil {
		return err
	}
	ended := cmp.Or(k.ended, time.Now())
	if m.every == 0 {
		m.report(ended)
	}
	printMetrics(c, "consumer-fetch-manager-metrics", perfConsumerID, map[string]float64{
		"records-consumed-total": float64(m.records), "records-consumed-rate": perSecond(m.records, ended.Sub(began)),
	})
	return nil
}
