package kafkacli

import (
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"
)

// This file computes and prints the throughput and latency reports of the perf commands, in the format of Kafka's
// scripts.

const mebibyte = 1 << 20

func progressText(done, total int64, unit string) string {
	return fmt.Sprintf("%d of %d %s (%.0f%%)", done, total, unit, 100*float64(done)/float64(max(total, 1)))
}

func perSecond(n int64, d time.Duration) float64 {
	if d <= 0 {
		return 0
	}
	return float64(n) / d.Seconds()
}

func fractionalMillis(d time.Duration) float64 { return d.Seconds() * 1000 }

// recordStats accumulates the sizes and latencies of records since a point in time.
type recordStats struct {
	since                  time.Time
	records, bytes         int64
	latencySum, latencyMax float64 // the total and the maximum latency, in milliseconds
	byMillis               []int64 // a histogram of latencies, rounded to milliseconds
}

// latencyMillisMax is the last bucket of the histogram.
const latencyMillisMax = 1 << 20

func (t *recordStats) add(millis float64, size int) {
	t.records++
	t.bytes += int64(size)
	t.latencySum += millis
	t.latencyMax = max(t.latencyMax, millis)

	i := int(min(millis+0.5, latencyMillisMax))
	if i >= len(t.byMillis) {
		t.byMillis = append(t.byMillis, make([]int64, i+1-len(t.byMillis))...)
	}
	t.byMillis[i]++
}

func (t *recordStats) mean() float64 { return t.latencySum / float64(max(t.records, 1)) }

func (t *recordStats) percentile(p float64) int {
	below := int64(p * float64(t.records))
	for millis, n := range t.byMillis {
		below -= n
		if below < 0 {
			return millis
		}
	}
	return 0
}

// sendMeter prints the reports of perf-producer. One goroutine adds at a time.
type sendMeter struct {
	c                   *call
	began               time.Time
	reportEvery         time.Duration
	warmup              int64       // how many records count as warm-up
	all, steady, window recordStats // the whole run; the part after the warm-up; the current interval
	saidSteady          bool
	written             atomic.Int64
}

func newSendMeter(c *call) *sendMeter {
	m := &sendMeter{c: c, began: time.Now(), reportEvery: milliseconds(c.flagNumber("reporting-interval", 5000)), warmup: c.flagNumber("warmup-records", 0)}
	m.all.since = m.began
	m.window.since = m.began
	if m.warmup > 0 {
		c.printf("Warmup first %d records. Steady state results will print after the complete test summary.\n", m.warmup)
	}
	return m
}

// add counts a record that has just been written. number is its position in the run.
func (m *sendMeter) add(number int64, sent time.Time, size int) {
	took := time.Since(sent)
	if m.warmup > 0 && number >= m.warmup {
		m.addSteady(number, sent, took, size)
	}

	m.written.Add(1)
	m.all.add(fractionalMillis(took), size)
	m.window.add(fractionalMillis(took), size)
	if now := sent.Add(took); now.Sub(m.window.since) >= m.reportEvery {
		m.reportWindow(now)
	}
}

// addSteady counts a record that was sent after the warm-up. The steady state starts when the first of those was sent,
// but records of different partitions complete out of order.
func (m *sendMeter) addSteady(number int64, sent time.Time, took time.Duration, size int) {
	firstToComplete := m.steady.records == 0
	firstSent := number == m.warmup
	if firstToComplete {
		m.window = recordStats{since: sent} // drops the warm-up's records from the interval
		m.steady.since = sent               // provisional
	}
	if firstSent {
		m.steady.since = sent
	}
	m.steady.add(fractionalMillis(took), size)
}

// reportWindow prints the current interval, and begins the next one.
func (m *sendMeter) reportWindow(now time.Time) {
	if m.steady.records > 0 && !m.saidSteady {
		m.c.printf("In steady state.\n")
		m.saidSteady = true
	}
	w := &m.window
	d := now.Sub(w.since)
	m.c.printf("%d records sent, %.1f records/sec (%.2f MB/sec), %.1f ms avg latency, %.1f ms max latency.\n",
		w.records, perSecond(w.records, d), perSecond(w.bytes, d)/mebibyte, w.mean(), w.latencyMax)
	m.window = recordStats{since: now}
}

func (m *sendMeter) printSummary(failed int64) {
	now := time.Now()
	line := func(t *recordStats, kind string) {
		d := now.Sub(t.since)
		m.c.printf("%d %s sent, %f records/sec (%.2f MB/sec), %.2f ms avg latency, %.2f ms max latency, %d ms 50th, %d ms 95th, %d ms 99th, %d ms 99.9th.\n",
			t.records, kind, perSecond(t.records, d), perSecond(t.bytes, d)/mebibyte, t.mean(), t.latencyMax, t.percentile(0.5), t.percentile(0.95), t.percentile(0.99), t.percentile(0.999))
	}
	line(&m.all, "records")
	if m.warmup > 0 {
		line(&m.steady, "steady state records")
	}
	printMetrics(m.c, "producer-metrics", perfProducerID, map[string]float64{
		"record-send-total": float64(m.all.records), "record-send-rate": perSecond(m.all.records, now.Sub(m.began)), "record-error-total": float64(failed),
	})
}

// printMetrics prints, for --print-metrics, those of the Java client's metrics that a command measures itself.
func printMetrics(c *call, group, clientID string, values map[string]float64) {
	if !c.hasFlag("print-metrics") {
		return
	}
	var rows [][]string
	for _, name := range slices.Sorted(maps.Keys(values)) {
		rows = append(rows, []string{fmt.Sprintf("%s:%s:{client-id=%s}", group, name, c.clientProps.text("client.id", clientID)), ":", fmt.Sprintf("%.3f", values[name])})
	}
	c.printf("\n%s", table(rows, autoCol("Metric Name", 0), col("", 1), col("Value", 0)))
}
