package main

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"testing"
)

func TestReport(t *testing.T) {
	out := func(test, text string) event { return event{Action: "output", Test: test, Output: text + "\n"} }
	end := func(test, action string) event { return event{Action: action, Test: test} }
	for name, c := range map[string]struct {
		events []event
		want   string
		ok     bool
	}{
		"a skip has its reason": {
			[]event{
				out("TestA", "    a_test.go:1: noise"), end("TestA", "pass"),
				out("TestB", "=== RUN   TestB"), out("TestB", "    b_test.go:1: noise"),
				out("TestB", "    b_test.go:2: no java:"), out("TestB", "        not found"),
				out("TestB", "--- SKIP: TestB (0.00s)"), end("TestB", "skip"), end("", "pass"),
			},
			"skip wal TestB: no java: not found\nok   wal 0.0s: 1 passed, 1 skipped\n", true,
		},
		"a failure is shown in full": {
			[]event{out("TestA", "one"), out("TestA", "two"), end("TestA", "fail"), out("", "FAIL"), end("", "fail")},
			"FAIL wal TestA\none\ntwo\nFAIL wal \nFAIL\n", false,
		},
		"a timeout leaves a test unfinished": {
			[]event{out("TestA", "panic: test timed out"), end("", "fail")},
			"FAIL wal TestA\npanic: test timed out\n", false,
		},
		"the input ends early": {
			[]event{end("TestA", "pass"), out("TestB", "one")},
			"FAIL wal TestB\none\n", false,
		},
		"no test ran": {[]event{end("", "pass")}, "FAIL no test ran\n", false},
	} {
		t.Run(name, func(t *testing.T) {
			var got strings.Builder
			r := reporter{out: &got, times: io.Discard}
			if ok := r.read(encode(t, c.events)); ok != c.ok || got.String() != c.want {
				t.Errorf("got %v and\n%s\nwant %v and\n%s", ok, &got, c.ok, c.want)
			}
		})
	}
}

// A test's time includes its other subtests already, but not those that run in parallel.
func TestTimesIncludeParallelSubtests(t *testing.T) {
	var got strings.Builder
	r := reporter{out: io.Discard, times: &got}
	r.read(encode(t, []event{
		{Action: "pass", Test: "TestA/serial", Elapsed: 1},
		{Action: "pause", Test: "TestA/parallel"},
		{Action: "pass", Test: "TestA/parallel", Elapsed: 4},
		{Action: "pass", Test: "TestA", Elapsed: 1.5},
		{Action: "skip", Test: "TestB"},
		{Action: "pass"},
	}))
	if want := "5.50 wal TestA\n0.00 wal TestB\n"; got.String() != want {
		t.Errorf("got %q, want %q", &got, want)
	}
}

// encode returns what go test prints for these events of package wal.
func encode(t *testing.T, events []event) io.Reader {
	var lines bytes.Buffer
	for _, e := range events {
		e.Package = module + "wal"
		if err := json.NewEncoder(&lines).Encode(e); err != nil {
			t.Fatal(err)
		}
	}
	return &lines
}
