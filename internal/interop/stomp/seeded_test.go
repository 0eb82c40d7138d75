package stomp

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// player sends random frames for one queue. It counts the queue's messages only to know how many frames to await: what
// they are, and their order, is left to the comparison of the two servers.
type player struct {
	*client
	random            *rand.Rand
	addr, version     string
	target, subscribe string // the destination of a SEND, and the headers of the SUBSCRIBE
	transcript        []string

	mode     string
	prefetch int
	sent     int
	ready    int
	held     []received // not acknowledged
}

func playSeed(t *testing.T, addr string, seed uint64) []string {
	p := &player{random: rand.New(rand.NewPCG(seed, 0)), addr: addr}
	name := fmt.Sprint("seed-", seed)
	switch seed % 3 {
	case 0:
		p.target, p.subscribe = "/queue/"+name, "destination:/queue/"+name
	case 1:
		p.target, p.subscribe = "/topic/"+name+".a.b", "destination:/topic/"+name+".*.#\ndurable:true\nauto-delete:false"
	case 2:
		p.target = "/exchange/amq.direct/" + name
		p.subscribe = "destination:" + p.target + "\nx-queue-name:" + name + "\ndurable:true\nauto-delete:false\nexclusive:false"
	}
	p.join(t, pick(p, "client", "client-individual"))
	for range 60 {
		switch n := p.random.IntN(20); {
		case n == 0:
			p.leave()
			p.join(t, pick(p, "auto", "client", "client-individual"))
		case n < 4:
			p.transact()
		case n < 12 && len(p.held) > 0:
			p.do(p.settlement(""))
		default:
			p.ready++
			p.do(p.publication(""))
		}
	}
	p.leave()
	p.join(t, "auto")
	p.ready++
	p.do(p.publication("")) // a message too many would come before this one
	p.leave()
	return p.transcript
}

func pick[T any](p *player, choices ...T) T { return choices[p.random.IntN(len(choices))] }

func (p *player) join(t *testing.T, mode string) {
	p.version, p.mode, p.prefetch = pick(p, "1.1", "1.2"), mode, p.random.IntN(4)
	p.client = connect(t, p.addr, p.version)
	p.do(fmt.Sprintf("SUBSCRIBE\nid:s\n%s\nack:%s\nprefetch-count:%d\n\n", p.subscribe, mode, p.prefetch))
}

func (p *player) leave() {
	p.send("DISCONNECT\nreceipt:r\n\n")
	p.transcript = append(p.transcript, p.read().String(), p.read().String())
	p.ready, p.held = p.ready+len(p.held), nil
}

// do sends a frame with a receipt, and awaits that and the messages that are due.
func (p *player) do(frame string) {
	p.send(strings.Replace(frame, "\n", "\nreceipt:r\n", 1))
	p.transcript = append(p.transcript, fmt.Sprintf("> %q", generated.ReplaceAllString(frame, "$1")))
	due := p.ready
	if p.prefetch > 0 && p.mode != "auto" {
		due = min(due, p.prefetch-len(p.held))
	}
	p.ready -= due
	for range due + 1 {
		r := p.read()
		require.Contains(p.t, []string{"MESSAGE", "RECEIPT"}, r.command, "%s\nafter\n%s", r.body, strings.Join(p.transcript, "\n"))
		if r.command == "MESSAGE" {
			p.transcript = append(p.transcript, r.String())
			if p.mode != "auto" {
				p.held = append(p.held, r)
			}
		}
	}
}

func (p *player) publication(transaction string) string {
	p.sent++
	frame, body := "SEND\ndestination:"+p.target+"\n"+transaction, fmt.Sprint(p.sent, pick(p, "", "\n\n", "ü\xff", "\x00"))
	if strings.Contains(body, "\x00") || p.random.IntN(2) == 0 {
		frame += fmt.Sprintf("content-length:%d\n", len(body))
	}
	for range p.random.IntN(5) {
		frame += pick(p, "persistent:true", "priority:0", "priority:7", "timestamp:1700000000", "content-type:text/plain",
			"content-encoding:gzip", "correlation-id:a\\cb", "reply-to:/queue/r", "reply-to:r", "expiration:3600000", "amqp-message-id:",
			"type:t", "user-id:guest", "app-id:a", "k:1", "k:2", "empty:", "sp: a ", "e\\c\\n:\\\\n:", "ü:ß") + pick(p, "\n", "\r\n")
	}
	return frame + "\n" + body
}

// settlement returns an ACK or a NACK, and counts as if it had been sent.
func (p *player) settlement(transaction string) string {
	to := 1 + p.random.IntN(len(p.held))
	from, header := to-1, "message-id:"+p.held[to-1].headers["message-id"]
	if p.version == "1.2" {
		header = "id:" + p.held[to-1].headers["ack"]
	}
	if p.mode == "client" {
		from = 0
	}
	p.held = append(p.held[:from:from], p.held[to:]...)
	command := pick(p, "ACK\n", "ACK\n", "NACK\nrequeue:false\n", "NACK\n")
	if command == "NACK\n" {
		p.ready += to - from
	}
	return command + transaction + header + "\n\n"
}

// transact either requeues or publishes. The gateway's COMMIT publishes first, so a new message could overtake.
func (p *player) transact() {
	p.do("BEGIN\ntransaction:t\n\n")
	ready, held := p.ready, p.held
	if len(p.held) > 0 && p.random.IntN(2) == 0 {
		p.send(p.settlement("transaction:t\n"))
	}
	if p.ready == ready {
		for range p.random.IntN(4) {
			p.send(p.publication("transaction:t\n"))
			p.ready++
		}
	}
	end := pick(p, "COMMIT", "COMMIT", "ABORT")
	if end == "ABORT" {
		p.ready, p.held = ready, held
	}
	p.do(end + "\ntransaction:t\n\n")
}
