package relay

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

var anyone = &Rights{Subscribe: func(string) kerr.Code { return kerr.None }}

func ops(list ...Op) (o Ops) {
	for _, op := range list {
		o.Add(op)
	}
	return o
}

func tea() []byte { return Encode(new(batch.Builder), nil, []byte("tea"), nil) }

func sample() []byte {
	return (&Request{Topic: []byte("news"), Ops: ops(
		Op{Kind: Subscribe, ID: 1, Meta: []byte("g")}, Op{Kind: Subscribe, ID: 2, Body: []byte(`{"subjects":["a.>"]}`)}, Op{Kind: Publish, ID: 3, Body: tea()},
		Op{Kind: Reply, ID: 3, Peer: 9, Body: tea()}, Op{Kind: Unsubscribe, ID: 1}, Op{Kind: Flush, ID: 4},
	)}).AppendTo(nil)
}

func TestGoldenBytes(t *testing.T) {
	req := Request{Topic: []byte("news"), Ops: ops(Op{Kind: Reply, ID: 3, Peer: 300, Body: tea()})}
	require.Equal(t, "\x00\x04news\x04\x03\xac\x02\x00\x0a\x12\x00\x00\x00\x01\x06tea\x00", string(req.AppendTo(nil)))
	resp := Response{ThrottleMillis: 1, Code: 2, Refusals: Refusals{3, 4}, Ops: ops(Op{Kind: Lost})}
	require.Equal(t, "\x00\x00\x00\x01\x00\x02\x00\x03\x00\x04\x08\x00\x00\x00\x00", string(resp.AppendTo(nil)))
}

// serve checks that a decodable request yields a decodable response and leaves no state behind.
func serve(t *testing.T, b []byte) {
	var req Request
	_ = new(Response).ReadFrom(b)
	if req.ReadFrom(b) != nil {
		return
	}
	require.Equal(t, b, req.AppendTo(nil))
	h := NewHub(Limits{BytesFree: 200})
	m := h.Join(9)
	h.Apply(m, req.Ops, anyone)
	mail, _ := h.Take(m)
	require.NoError(t, new(Response).ReadFrom((&Response{Ops: mail}).AppendTo(nil)))
	h.Leave(m)
	require.Zero(t, len(h.subs)+len(h.groups)+len(h.members))
}

func TestDamagedRequests(t *testing.T) {
	r, whole := rand.New(rand.NewPCG(1, 1)), sample()
	for range 5000 {
		b := slices.Clone(whole)
		b[r.IntN(len(b))] = byte(r.IntN(256) >> r.IntN(8))
		serve(t, b)
		serve(t, b[:r.IntN(len(b))])
	}
}

func FuzzRequest(f *testing.F) {
	f.Add(sample())
	f.Fuzz(serve)
}

// The client is told its Refusals, but the hub does not count on it.
func TestRefusedOperationsReachNoMember(t *testing.T) {
	h := NewHub(Limits{BytesFree: 200})
	listener, refused := h.Join(1), h.Join(2)
	h.Apply(listener, ops(Op{Kind: Subscribe}), anyone)
	h.Take(listener)
	no := kerr.TopicAuthorizationFailed
	h.Apply(refused, ops(Op{Kind: Publish, Body: tea()}, Op{Kind: Publish, ID: 5, Body: tea()}, Op{Kind: Reply, Peer: 1, Body: tea()}), &Rights{Refusals: Refusals{no, no}})
	require.False(t, listener.HasMail())
	require.Equal(t, ops(Op{Kind: Done, ID: 5, Peer: uint64(no)}), refused.outbox)
}

func TestMessagesAllocateNothing(t *testing.T) {
	h := NewHub(Limits{BytesFree: 200})
	m, publish := h.Join(1), ops(Op{Kind: Publish, Body: tea()})
	h.Apply(m, ops(Op{Kind: Subscribe}, Op{Kind: Subscribe, ID: 1, Meta: []byte("g")}), anyone)
	require.Zero(t, testing.AllocsPerRun(100, func() {
		h.Apply(m, publish, anyone)
		h.Take(m)
	}))
}
