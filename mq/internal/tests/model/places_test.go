//go:build integration

package model_test

import (
	"math"
	"time"
)

const (
	day       = 24 * time.Hour
	unlimited = time.Duration(math.MaxInt64)
)

// A place is a kind of brokers, with the times that go with it. Virtual time costs processor time while a broker runs.
// So brokers with a disk are off while a month passes, and in memory a month has four minutes, with retentions to
// match.
type place struct {
	name string
	// address is for mq.Open, with DIR for a directory. It is empty for three brokers on a simulated disk.
	address string
	// wholeSeeds and sampleSeeds are the arguments of sim.Seeds.
	wholeSeeds, sampleSeeds string

	defaultRetention time.Duration
	offsetsRetention time.Duration // for so long an absent group holds records
	settle           time.Duration // after this time, what must be deleted is gone
	month            time.Duration

	keepsOffsets bool // offsets outlast offsetsRetention
	inMemory     bool
}

const quickChecks = "log.retention.check.interval.ms=10000&offsets.retention.check.interval.ms=10000"

var (
	inMemory = place{
		name: "memory", address: "mem:?offsets.retention.minutes=3&" + quickChecks, wholeSeeds: "1-20", sampleSeeds: "1-8",
		defaultRetention: 7 * day, offsetsRetention: 3 * time.Minute, settle: 25 * time.Second, month: 4 * time.Minute,
		inMemory: true,
	}
	withRetention = place{
		name: "retention", address: inMemory.address + "&retention=2m", wholeSeeds: "21-40", sampleSeeds: "21-28",
		defaultRetention: 2 * time.Minute, offsetsRetention: 3 * time.Minute, settle: 25 * time.Second, month: 4 * time.Minute,
		inMemory: true,
	}
	inFiles = place{
		name: "file", address: "file:DIR?" + quickChecks, wholeSeeds: "41-50", sampleSeeds: "41-44",
		defaultRetention: unlimited, offsetsRetention: 7 * day, settle: 70 * time.Second, month: 30 * day,
		keepsOffsets: true,
	}
	withLimits = place{
		name: "limits", address: inFiles.address + "&retention=168h&offsets.retention.minutes=10080", wholeSeeds: "59-66", sampleSeeds: "59-60",
		defaultRetention: 7 * day, offsetsRetention: 7 * day, settle: 70 * time.Second, month: 30 * day,
	}
	onThreeBrokers = place{
		name: "cluster", wholeSeeds: "51-56", sampleSeeds: "51-52",
		defaultRetention: unlimited, offsetsRetention: 7 * day, settle: 70 * time.Second, month: 30 * day,
		keepsOffsets: true,
	}
	// withDefaults is the only place that has the default intervals between the brokers' checks.
	withDefaults = place{
		name: "defaults", address: "file:DIR", wholeSeeds: "57-58", sampleSeeds: "57",
		defaultRetention: unlimited, offsetsRetention: 7 * day, settle: 16 * time.Minute, month: 30 * day,
		keepsOffsets: true,
	}

	places = []place{inMemory, withRetention, inFiles, withLimits, onThreeBrokers, withDefaults}
)

func (p place) isCluster() bool { return p.address == "" }

// These are the durations that the words and options of steps stand for.

func (p place) shortDelay() time.Duration      { return p.settle - 5*time.Second }
func (p place) longDelay() time.Duration       { return p.month * 2 / 3 }
func (p place) shortRetention() time.Duration  { return p.settle / 2 }
func (p place) duplicateWindow() time.Duration { return p.settle * 3 / 2 }
func (p place) ttl() time.Duration             { return p.settle * 2 }
func (p place) interval() time.Duration        { return p.settle * 4 }

// tickAfter returns the next multiple of the schedules' interval since 1970.
func (p place) tickAfter(t time.Time) time.Time {
	interval := p.interval().Milliseconds()
	return time.UnixMilli((t.UnixMilli()/interval + 1) * interval)
}
