package kafkacli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// This file has the commands perf-consumer and perf-share-consumer. Both read records with the loop of the matching
// console consumer, and count them in a readMeter instead of printing them.

var perfConsumerTool = &tool{
	name: "perf-consumer", script: "kafka-consumer-perf-test", about: "measures how fast records are read", run: perfConsumer,
	flags: slices.Concat([]flag{
		bootstrapFlag, secretFlag,
		{"topic", "NAME", "the topic"},
		{"include", "REGEXP", "all topics that match"},
		{"group", "NAME", "the group; the default is a new one"},
		{"from-latest", "", "start at the end, unless the group has an offset"},
		{"fetch-size", "INT", "sets max.partition.fetch.bytes"},
		{"show-detailed-stats", "", "print a line for each interval instead of one for all"},
		{"threads", "INT", noEffect},
		{"num-fetch-threads", "INT", noEffect},
	}, perfReadFlags),
}

var perfShareConsumerTool = &tool{
	name: "perf-share-consumer", script: "kafka-share-consumer-perf-test", run: perfShareConsumer,
	about: "measures how fast a member of a share group reads and accepts records",
	flags: slices.Concat([]flag{
		bootstrapFlag, secretFlag,
		{"topic", "NAME", "the topic"},
		{"group", "NAME", "the share group; the default is perf-share-consumer"},
		{"fetch-size", "INT", "sets fetch.max.bytes"},
		{"threads", "INT", "must be 1; for more members, run the command several times"},
		{"show-detailed-stats", "", "print a line for each interval too"},
		{"show-consumer-stats", "", "print a line for the member too"},
	}, perfReadFlags),
}

// perfReadFlags are the flags that both tools have.
var perfReadFlags = []flag{
	{"num-records|messages", "LONG", "how many records to read"},
	{"timeout", "LONG", "exit when no record has arrived for this many milliseconds; the default is 10000"},
	{"reporting-interval", "LONG", "the milliseconds of an interval; the default is 5000"},
	{"date-format", "PATTERN", "the default is " + defaultDateFormat},
	{"hide-header", "", "leave out the titles"},
	{"print-metrics", "", "print totals and rates as metrics too"},
	{"command-property", "KEY=VALUE…", "a property of the consumer"},
	{"command-config|consumer.config", "FILE", "properties of the consumer"},
	{"socket-buffer-size", "INT", noEffect},
}

const (
	perfShareConsumerID = "perf-share-consumer-client"
	defaultDateFormat   = "yyyy-MM-dd HH:mm:ss:SSS"
	perfConsumerID      = "perf-consumer-client"
)

// readMeter counts the records that either command reads, and prints the reports.
type readMeter struct {
	c           *call
	dateFormat  string
	reportEvery time.Duration // 0: there is one report, at the end

	records, bytes int64
	reported       recordStats // the totals at the last report, and its time

	unassignedSince time.Time    // since when the member has no partitions; the consumer's callbacks own it
	rebalanceNanos  atomic.Int64 // nanoseconds without partitions since the last report
}

// newMeasurement reads the flags that both tools have, and returns the meter and the loop that reads the records. group
// is the default of --group.
func newMeasurement(c *call, group string) (*readMeter, *consumption, error) {
	m := &readMeter{c: c, dateFormat: cmp.Or(c.flagText("date-format"), defaultDateFormat)}
	if _, err := formatDate(m.dateFormat, time.Now()); err != nil {
		return nil, nil, usagef("--date-format: %v", err)
	}
	// Ignore the group.id of the properties file: a measurement would take the records of the application that owns it.
	c.clientProps.set("group.id", cmp.Or(c.flagText("group"), group), "--group")
	return m, &consumption{c: c, recordsMax: c.flagNumber("num-records", 0), idleTimeout: milliseconds(c.flagNumber("timeout", 10_000))}, nil
}

// checkCounts checks the numbers that both tools take.
func (m *readMeter) checkCounts() error {
	return cmp.Or(m.c.exactlyOneOf("num-records"), m.c.atLeast(0, "num-records"), m.c.atLeast(1, "reporting-interval"))
}

func (m *readMeter) interval() time.Duration {
	return milliseconds(m.c.flagNumber("reporting-interval", 5000))
}

// begin prints the titles, and shows the progress from now on.
func (m *readMeter) begin(loop *consumption, titles string) {
	if !m.c.hasFlag("hide-header") {
		m.c.printf("%s\n", titles)
	}
	m.c.setProgressLine(func() string { return progressText(loop.recordsDone.Load(), loop.recordsMax, "records") })
}

// printTotals prints the metrics of a measurement that took d.
func (m *readMeter) printTotals(group, clientID string, d time.Duration) {
	printMetrics(m.c, group, clientID, map[string]float64{
		"records-consumed-total": float64(m.records), "records-consumed-rate": perSecond(m.records, d),
	})
}

func (m *readMeter) date(t time.Time) string {
	text, _ := formatDate(m.dateFormat, t)
	return text
}

func (m *readMeter) add(r *mq.Record) error {
	m.records++
	m.bytes += int64(len(r.Key) + len(r.Value))
	if m.reportEvery > 0 && time.Since(m.reported.since) >= m.reportEvery {
		m.report(time.Now())
	}
	return nil
}

// report prints a line of perf-consumer: the totals, and the rates since the last report. The last two rates leave out
// the time spent in rebalances.
func (m *readMeter) report(now time.Time) {
	records := m.records - m.reported.records
	bytes := m.bytes - m.reported.bytes
	elapsed := now.Sub(m.reported.since)
	rebalancing := min(time.Duration(m.rebalanceNanos.Swap(0)), elapsed)
	fetching := elapsed - rebalancing
	timeColumns := m.date(m.reported.since) + ", " + m.date(now) // start.time, end.time
	if m.reportEvery > 0 {
		timeColumns = m.date(now) + ", 0" // time, threadId
	}
	m.c.printf("%s, %.4f, %.4f, %d, %.4f, %d, %d, %.4f, %.4f\n", timeColumns,
		float64(m.bytes)/mebibyte, perSecond(bytes, elapsed)/mebibyte, m.records, perSecond(records, elapsed),
		rebalancing.Milliseconds(), fetching.Milliseconds(), perSecond(bytes, fetching)/mebibyte, perSecond(records, fetching))
	m.reported = recordStats{since: now, records: m.records, bytes: m.bytes}
}

func perfConsumerConfig(c *call, m *readMeter) (mq.ConsumerConfig, error) {
	cfg, err := consumerConfig(c.clientProps, "earliest")
	cfg.AutoOffsetReset = mq.ResetEarliest
	if c.hasFlag("from-latest") {
		cfg.AutoOffsetReset = mq.ResetLatest
	}

	cfg.OnRevoked = func(_ context.Context, consumer *mq.Consumer, partitions []mq.TopicPartition) {
		if len(consumer.Assignment()) <= len(partitions) { // the member loses all its partitions
			m.unassignedSince = time.Now()
		}
	}
	cfg.OnAssigned = func(context.Context, *mq.Consumer, []mq.TopicPartition) {
		if !m.unassignedSince.IsZero() {
			m.rebalanceNanos.Add(int64(time.Since(m.unassignedSince)))
			m.unassignedSince = time.Time{}
		}
	}
	return cfg, cmp.Or(c.exactlyOneOf("topic", "include"), m.checkCounts(), err)
}

func perfConsumer(c *call) error {
	m, loop, err := newMeasurement(c, fmt.Sprint("perf-consumer-", rand.Uint32()))
	if err != nil {
		return err
	}
	if loop.cfg, err = perfConsumerConfig(c, m); err != nil {
		return err
	}

	loop.onRecord = m.add
	if err := loop.connect(perfConsumerID); err != nil {
		return err
	}

	titles := "start.time, end.time"
	if c.hasFlag("show-detailed-stats") {
		titles = "time, threadId"
		m.reportEvery = m.interval()
	}

	m.begin(loop, titles+", data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, rebalance.time.ms, fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec")
	began := time.Now()
	m.reported.since = began
	m.unassignedSince = began
	if err := loop.run(); errors.Is(err, errIdle) {
		loop.printTimeout()
	} else if err != nil {
		return err
	}

	ended := cmp.Or(loop.endedAt, time.Now())
	if m.reportEvery == 0 {
		m.report(ended)
	}
	m.printTotals("consumer-fetch-manager-metrics", perfConsumerID, ended.Sub(began))
	return nil
}

// printTimeout says that a measurement has ended before its number of records.
func (k *consumption) printTimeout() {
	k.c.printf("WARNING: Exiting before consuming the expected number of %s: timeout (%d ms) exceeded. You can use the --timeout option to increase the timeout.\n",
		ifReleaseAtLeast(k.c, kafka4, "records", "messages"), k.idleTimeout.Milliseconds())
}

// shareFigures returns a line of perf-share-consumer: the totals, and the rates since the earlier totals in from.
func (m *readMeter) shareFigures(from recordStats, now time.Time) string {
	d := now.Sub(from.since)
	return fmt.Sprintf("%s, %s, %.4f, %.4f, %.4f, %d, %d", m.date(from.since), m.date(now), float64(m.bytes)/mebibyte,
		perSecond(m.bytes-from.bytes, d)/mebibyte, perSecond(m.records-from.records, d), m.records, d.Milliseconds())
}

func perfShareConsumer(c *call) error {
	m, loop, err := newMeasurement(c, c.tool.name)
	if err != nil {
		return err
	}
	if c.flagNumber("threads", 1) != 1 {
		return usagef("--threads %s: this program runs one member; for more, run it several times", c.flagText("threads"))
	}

	member, err := newShareMember(loop, c.tool.name)
	if err := cmp.Or(c.exactlyOneOf("topic"), m.checkCounts(), err); err != nil {
		return err
	}
	if err := loop.connect(perfShareConsumerID); err != nil {
		return err
	}

	c.outputRelease = kafka4 // older releases have no such script
	m.begin(loop, "start.time, end.time, data.consumed.in.MB, MB.sec, nMsg.sec, data.consumed.in.nMsg, fetch.time.ms")
	began := recordStats{since: time.Now()}
	detailed := c.hasFlag("show-detailed-stats")
	every := m.interval()
	last := began
	member.handleRecord = func(r *mq.Record, _ int) (int8, error) {
		err := m.add(r)
		if detailed && time.Since(last.since) >= every {
			now := time.Now()
			c.printf("%s for share consumer 1\n", m.shareFigures(last, now))
			last = recordStats{since: now, records: m.records, bytes: m.bytes}
		}
		return ackAccept, err
	}

	err = member.receive()
	timedOut := errors.Is(err, errIdle)
	if err != nil && !timedOut {
		return err
	}

	if c.hasFlag("show-consumer-stats") {
		c.printf("Share consumer 1 having client id %s consumption metrics- %s\n", c.clientProps.text("client.id", perfShareConsumerID), m.shareFigures(began, loop.endedAt))
	}
	if timedOut {
		loop.printTimeout()
	}
	c.printf("%s\n", m.shareFigures(began, loop.endedAt))
	m.printTotals("consumer-share-fetch-manager-metrics", perfShareConsumerID, loop.endedAt.Sub(began.since))
	return nil
}
