package wire

import (
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"testing"
	"weak"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type keyed interface {
	Key() int16
	GetVersion() int16
}

func fastSamples() []sample {
	return slices.DeleteFunc(samples(), func(s sample) bool {
		m, ok := s.make().(keyed)
		return !ok || !fastVersion(m.Key(), m.GetVersion())
	})
}

// everyday removes from a filled message the fields that FastDecoder declines.
func everyday(v reflect.Value) {
	usual := reflect.New(v.Type())
	usual.Interface().(interface{ Default() }).Default()
	for i := range v.NumField() {
		f := v.Field(i)
		switch v.Type().Field(i).Name {
		case "UnknownTags", "ErrorMessage", "AcknowledgeErrorMessage", "ErrorRecords", "Brokers", "NodeEndpoints", "ForgottenTopics", "ForgottenTopicsData",
			"ClusterID", "ReplicaDirectoryID", "HighWatermark", "DivergingEpoch", "CurrentLeader", "SnapshotID":
			f.Set(usual.Elem().Field(i))
		case "AbortedTransactions":
			f.SetLen(0)
		case "GroupID", "MemberID":
			if f.IsNil() {
				f.Set(reflect.ValueOf(new(string)))
			}
		case "Records", "RecordBatches":
			f.SetBytes(append([]byte{}, f.Bytes()...))
		case "ReplicaState":
			everyday(f)
		case "Topics", "Partitions", "AcknowledgementBatches", "AcquiredRecords":
			f.SetLen(min(f.Len(), 2))
			for j := range f.Len() {
				everyday(f.Index(j))
			}
		}
	}
}

func (s *sample) everyday(rng *rand.Rand) []byte {
	m := s.make()
	fill(rng, reflect.ValueOf(m).Elem())
	everyday(reflect.ValueOf(m).Elem())
	return m.AppendTo([]byte{noTags})
}

func (s *FastDecoder) like(m encoder, b []byte) any {
	if r, ok := m.(kmsg.Request); ok {
		return s.Request(r.Key(), r.GetVersion(), b)
	}
	return s.Response(m.(keyed).Key(), m.(keyed).GetVersion(), b)
}

// agrees checks that FastDecoder declines b or decodes it as Decode does, and returns its message.
func agrees(t *testing.T, fast *FastDecoder, s *sample, b []byte) any {
	want := s.make()
	got := fast.like(want, b)
	if got != nil {
		body, err := SkipTags(b)
		require.NoError(t, err)
		require.NoError(t, Decode(want, body), "%s % x", s.name, b)
		require.Equal(t, want, got, "%s % x", s.name, b)
	}
	return got
}

func TestFastDecoderAgreesWithDecode(t *testing.T) {
	rng, all := rand.New(rand.NewPCG(5, 6)), fastSamples()
	var fast FastDecoder
	for range 1000 {
		s := &all[rng.IntN(len(all))]
		b := s.everyday(rng)
		got := agrees(t, &fast, s, b)
		require.NotNil(t, got, "%s % x", s.name, b)
		if topics := reflect.ValueOf(got).Elem().FieldByName("Topics"); topics.Len() > 1 {
			topics.Index(0).Set(topics.Index(1)) // as the broker does when it refuses the first
		}
		for i := range b {
			require.Nil(t, agrees(t, &fast, s, b[:i]))
			damaged := slices.Clone(b)
			damaged[i] = byte(rng.Uint32()) >> rng.IntN(8)
			agrees(t, &fast, s, damaged)
		}
		agrees(t, &fast, s, append([]byte{noTags}, s.random(rng)...))
	}
}

func TestFastDecoderTakesPreconditions(t *testing.T) {
	s := &sample{name: "Produce with preconditions", make: func() encoder { return &kmsg.ProduceRequest{Version: 12} }}
	parts := []kmsg.ProduceRequestTopicPartition{{Records: []byte("first")}, {Records: []byte("second")}, {Records: []byte("third")}}
	parts[0].UnknownTags.Set(PreconditionsTag, []byte("0/mail/mail"))
	parts[2].UnknownTags.Set(PreconditionsTag, []byte("1/mail/mailers"))
	b := (&kmsg.ProduceRequest{Version: 12, Topics: []kmsg.ProduceRequestTopic{{Topic: "mail", Partitions: parts}}}).AppendTo([]byte{noTags})

	var fast FastDecoder
	require.NotNil(t, agrees(t, &fast, s, b))
	for i := range b {
		require.Nil(t, agrees(t, &fast, s, b[:i]))
		for value := range 256 {
			damaged := slices.Clone(b)
			damaged[i] = byte(value)
			agrees(t, &fast, s, damaged)
		}
	}
}

// Successive responses have other tags, and must not show those of an earlier one.
func TestFastDecoderTakesTagsOfShareResponses(t *testing.T) {
	s := &sample{name: "ShareFetch with tags", make: func() encoder { return &kmsg.ShareFetchResponse{Version: 2} }}
	var fast FastDecoder
	for i, tags := range [][]uint32{{WaitedTag}, {WaitedTag}, {WaitedTag, NoticeTag}, {NoticeTag}, {}, {CancelledTag}} {
		resp := kmsg.ShareFetchResponse{Version: 2}
		for _, tag := range tags {
			resp.UnknownTags.Set(tag, []byte{byte(i), byte(tag)})
		}
		b := resp.AppendTo([]byte{noTags})

		require.NotNil(t, agrees(t, &fast, s, b))
		for at := range b {
			require.Nil(t, agrees(t, &fast, s, b[:at]))
			for value := range 256 {
				damaged := slices.Clone(b)
				damaged[at] = byte(value)
				agrees(t, &fast, s, damaged)
			}
		}
	}
}

func TestFastDecoderMemory(t *testing.T) {
	var fast FastDecoder
	produce := func(partitions, bytes int) []byte {
		parts := slices.Repeat([]kmsg.ProduceRequestTopicPartition{{Records: make([]byte, bytes)}}, partitions)
		return (&kmsg.ProduceRequest{Version: 9, Topics: []kmsg.ProduceRequestTopic{{Topic: "orders", Partitions: parts}}}).AppendTo([]byte{noTags})
	}
	b := produce(fastElementsMax, 100)
	require.NotNil(t, fast.Request(0, 9, b))
	require.Zero(t, testing.AllocsPerRun(100, func() { fast.Request(0, 9, b) }))
	earlier := weak.Make(&b[0])
	require.NotNil(t, fast.Request(0, 9, produce(1, 100)))
	runtime.GC()
	require.Nil(t, earlier.Value(), "only the last input is kept alive")
	require.Nil(t, fast.Request(0, 9, produce(fastElementsMax+1, 100)))
	require.Nil(t, fast.Request(0, 9, produce(1, FastBytesMax)))
}

func FuzzFastDecoder(f *testing.F) {
	rng, all := rand.New(rand.NewPCG(7, 8)), fastSamples()
	for i := range all {
		f.Add(uint8(i), all[i].everyday(rng), all[i].everyday(rng))
	}
	f.Fuzz(func(t *testing.T, i uint8, first, second []byte) {
		var fast FastDecoder
		agrees(t, &fast, &all[int(i)%len(all)], first)
		agrees(t, &fast, &all[int(i)%len(all)], second)
	})
}
