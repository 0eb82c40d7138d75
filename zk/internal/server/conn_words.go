package server

import (
	"bytes"
	"io"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/limits"
	"github.com/vivarium-go/vivarium/zk/internal/report"
)

// A connection may begin with a four-letter word, such as ruok or mntr, in place of a handshake. The response is built
// in memory, and stays there until the client has read it. Each connection may hold outputFreeBytes that way. Anything
// more must be reserved from the output budget, which all connections share. A word is Large if its response is
// expected to need that. Any other word is tried without a reservation first, and is built again if it does not fit.

// serveFourLetters responds to the word that the connection began with. rest holds the bytes that followed it.
func (q *requestReader) serveFourLetters(name string, rest []byte) error {
	q.c.stats.received.Add(1)
	q.c.stats.bytesReceived.Add(4)
	word, err := q.c.front.reports.Word(name, io.MultiReader(bytes.NewReader(rest), q.c.net))
	if err != nil {
		return err
	}

	if !word.Large {
		var b strings.Builder
		word.Respond(&b)
		if b.Cap() <= outputFreeBytes { // mntr exceeds this if there are many quotas
			return q.c.writeResponse(b.String(), 0)
		}
	}
	return q.serveLarge(word)
}

// serveLarge responds to a word whose response may be large. Such responses are built one at a time and then count
// against the output budget, so a client that does not read cannot block others for long.
func (q *requestReader) serveLarge(word report.Word) error {
	c := q.c
	if !c.front.largeResponses.Acquire(c.ctx) {
		return errClosing
	}
	var b strings.Builder
	word.Respond(&b)
	n := int64(max(0, b.Cap()-outputFreeBytes))
	reserved := n == 0 || c.waitForBudget(n)
	c.front.largeResponses.Release()
	if !reserved {
		return errClosing
	}
	return c.writeResponse(b.String(), n)
}

// writeResponse writes a response, and then releases its reserved bytes to the output budget.
func (c *conn) writeResponse(text string, reserved int64) error {
	defer c.front.outputBudget.Release(&c.account, reserved)
	var deadline limits.WriteDeadline
	for len(text) > 0 {
		if err := deadline.Extend(c.net, helloTimeout); err != nil {
			return err
		}
		n, err := io.WriteString(c.net, text[:min(len(text), outputChunkBytes)])
		if err != nil {
			return err
		}
		text = text[n:]
		const readToEnd = false
		c.front.outputBudget.Progress(&c.account, readToEnd) // tells the budget that this client is still reading
	}
	c.output.Lock()
	defer c.output.Unlock()
	c.output.framesSent++
	return nil
}
