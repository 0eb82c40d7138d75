package main

import (
	"bufio"
	"io"
	"log"
	"strings"
	"testing"
)

// main never returns, so the test ends while its process leads.
func TestLoneProcessLeads(t *testing.T) {
	t.Setenv("ZK", "mem:")
	output, input := io.Pipe()
	defer output.Close()
	log.SetOutput(input)
	go main()

	line, err := bufio.NewReader(output).ReadString('\n')
	if err != nil || !strings.HasSuffix(line, "this process leads\n") {
		t.Errorf("the first line is %q, and the error %v", line, err)
	}
}
