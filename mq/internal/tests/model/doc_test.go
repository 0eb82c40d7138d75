//go:build integration

// Package model compares queues with a reference model of what the manual promises. It has only tests.
//
// One seed takes this way:
//
//  1. generate turns the seed into a sequence of steps, such as "send job:a/a; receive job:a/a reject; look"
//     (generate_test.go). steps_test.go describes that notation.
//  2. A world takes the steps with public calls, on real brokers in virtual time, and writes down the facts that it
//     sees (world*_test.go, facts_test.go). It judges nothing. places_test.go lists the kinds of brokers.
//  3. The model replays the facts, and reports the first one that the promises forbid (model*_test.go). It never
//     calls the product. What it needs beyond the promises is listed in exceptions_test.go.
//  4. After a disagreement, shrink drops steps while the disagreement stays (sequences_test.go). The failure has the
//     command that repeats the remaining steps, and prints their facts and the brokers' warnings.
//
// The seed decides the steps, but not the order in which goroutines run. The model must allow every such order.
//
//	go test -tags integration ./mq/internal/tests/model -run 'TestSequences/memory$' -seeds 1-1000
//	go test -tags integration ./mq/internal/tests/model -run TestSteps -v -place file -steps 'send job:a/a; kill; look'
//
// Each seed draws the options of queues and messages independently (options_test.go), and TestSequences fails unless
// every pair of them has occurred.
//
// The model leaves out transactions that stay open, DurableLocks, size limits, compaction, the order of priorities and
// of turns, two receivers at once on one queue and topic, and receivers that differ in OrderByKey or DuplicateWindow.
// Its brokers own their network, so no job waits out a lock after a kill.
package model_test
