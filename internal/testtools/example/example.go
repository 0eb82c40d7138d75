// Package example gives the Examples of mqtest and zktest the *testing.T that they need.
package example

import (
	"flag"
	"fmt"
	"io"
	"os"
	"testing"
)

// Test runs fn as a test, within an Example. What fn prints is the Example's output. The test's log is added to that
// only if the test fails.
func Test(fn func(t *testing.T)) {
	log, err := os.CreateTemp("", "example")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.Remove(log.Name())
	defer log.Close()

	stdout := os.Stdout
	ran := false
	os.Stdout = log // RunTests reports to the file that is the standard output when it begins

	// The flags -run and -skip have chosen the Example already, and must not judge the test within it.
	skip := flag.Lookup("test.skip").Value
	defer skip.Set(skip.String())
	_ = skip.Set("")
	all := func(_, _ string) (bool, error) { return true, nil }
	passed := testing.RunTests(all, []testing.InternalTest{{Name: "Example", F: func(t *testing.T) {
		if !ran { // RunTests obeys -count
			ran = true
			os.Stdout = stdout
			fn(t)
			os.Stdout = log
		}
	}}})

	os.Stdout = stdout
	if !passed {
		_, _ = log.Seek(0, io.SeekStart)
		_, _ = io.Copy(stdout, log)
	}
}
