package main

import (
	"encoding/json"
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
			var in, got strings.Builder
			for _, e := range c.events {
				e.Package = module + "wal"
				if err := json.NewEncoder(&in).Encode(e); err != nil {
					t.Fatal(err)
				}
			}
			r := reporter{out: &got}
			if ok := r.read(strings.NewReader(in.String())); ok != c.ok || got.String() != c.want {
				t.Errorf("got %v and\n%s\nwant %v and\n%s", ok, &got, c.ok, c.want)
			}
		})
	}
}
