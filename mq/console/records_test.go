package console

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

func (b *bench) search(query string, cursor ...string) page {
	return decoded[page](b.call("search?topic=t&"+query, fmt.Sprintf(`{"cursor":%q}`, strings.Join(cursor, "")), http.StatusOK))
}

// Whatever the timestamps, the pages have each match once, and in the order of its partition.
func TestSearchFindsEachMatchOnce(t *testing.T) {
	for seed := range uint64(3) {
		onCluster(t, 1, func(b *bench) {
			b.create("t", 4)
			rng, all := rand.New(rand.NewPCG(seed, 0)), numbered("t", 900)
			for i, r := range all {
				r.Partition, r.Key = rng.Int32N(4), [][]byte{nil, {}, []byte("a"), []byte("ab"), {0xff}}[rng.IntN(5)]
				r.Timestamp = time.UnixMilli(int64(1000 + i + rng.IntN(1+300*int(seed))))
				r.Headers = []mq.Header{{Key: "h", Value: []byte{"xyz"[i%3]}}}
			}
			b.send(all...)
			for query, matches := range map[string]func(*mq.Record) bool{
				"":                        func(*mq.Record) bool { return true },
				"key=a":                   func(r *mq.Record) bool { return string(r.Key) == "a" },
				"key=":                    func(r *mq.Record) bool { return r.Key != nil && len(r.Key) == 0 },
				"keyHex=FF":               func(r *mq.Record) bool { return string(r.Key) == "\xff" },
				"text=7":                  func(r *mq.Record) bool { return bytes.ContainsRune(r.Value, '7') },
				"text=y":                  func(r *mq.Record) bool { return r.Headers[0].Value[0] == 'y' },
				"partition=2&offset=+50+": func(r *mq.Record) bool { return r.Partition == 2 && r.Offset >= 50 },
				"time=1500":               func(r *mq.Record) bool { return r.Timestamp.UnixMilli() >= 1500 },
				"time=99999":              func(*mq.Record) bool { return false },
			} {
				var want, got [4][]string
				for _, r := range all {
					if matches(r) {
						want[r.Partition] = append(want[r.Partition], string(r.Value))
					}
				}
				for p, more := (page{}), true; more; more = p.Cursor != "" {
					p = b.search(query, p.Cursor)
					require.Empty(b, p.Problem)
					require.LessOrEqual(b, len(p.Records), pageRecords)
					for _, r := range p.Records {
						got[r.Partition] = append(got[r.Partition], r.Value.Text)
					}
				}
				require.Equal(b, want, got, "seed %d, %s", seed, query)
			}
		})
	}
}

func TestLargeRecordsAreClippedAndBudgeted(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("t", 1)
		large := bytes.Repeat([]byte("€"), 100_000)
		for range 3 {
			b.send(&mq.Record{Topic: "t", Value: large, Headers: make([]mq.Header, 1000)})
		}
		require.Less(b, len(b.call("search?topic=t", "{}", http.StatusOK)), 12_000)
		require.True(b, b.search("").Records[0].Clipped)
		whole := decoded[record](b.call("record?topic=t&partition=0&offset=1", "", http.StatusOK))
		require.Equal(b, &blob{Text: string(large), Size: len(large)}, whole.Value)
		require.Len(b, whole.Headers, 1000)

		parts := must(describeTopic(b.Context(), b.client, "t", -1)).partitionList
		readOffsetRanges(b.Context(), b.client, parts, mq.OffsetEarliest)
		short := &scanner{client: b.client, fetchBytes: 1 << 20, bytesLeft: 400_000} // all three come in one fetch, compressed
		require.Equal(b, page{Records: []*record{}, Scanned: 2, Cursor: "0:2"}, search(b.Context(), short, &query{text: []byte("$")}, parts))
	})
}

func TestProduceKeepsBytes(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("t", 2)
		b.commit("g", "t", 0)
		for offset, fields := range []string{`"key":{"text":" k\r\n"},"value":{"hex":"00 FF\n3c"},"headers":[["a","1"],["a",""]]`, `"value":{"text":""}`, `"key":{}`} {
			require.JSONEq(b, fmt.Sprintf(`{"partition":1,"offset":"%d"}`, offset), b.call("produce", `{"topic":"t","partition":"1",`+fields+`}`, http.StatusOK))
		}
		for _, c := range []struct {
			route, body string
			status      int
			says        string
		}{
			{"produce", `{"topic":"t","value":{"hex":"0g"}}`, 400, "the value is not pairs of hex digits"},
			{"produce", `{"topic":"t","partition":"4294967296"}`, 400, "no partition 4294967296"},
			{"produce", `{"topic":"__consumer_offsets"}`, 400, "belongs to the brokers"},
			{"produce", `{"topic":"missing"}`, 404, "missing"},
			{"produce", `{"topic":`, 400, "body"},
			{"produce", strings.Repeat(" ", bodyBytesMax+1), 413, "larger"},
			{"search?topic=t&offset=1e3", "{}", 400, `offset "1e3"`},
			{"search?topic=t", `{"cursor":"0:-1"}`, 400, "cursor"},
			{"tail?topic=missing", "{}", 404, "missing"},
			{"record?topic=t&partition=1&offset=3", "", 404, "no record at offset 3"},
			{"record?topic=t", "", 400, "needs a partition"},
		} {
			require.Contains(b, b.call(c.route, c.body, c.status), c.says)
		}
		var got []*blob
		for _, r := range b.search("").Records {
			got = append(got, r.Key, r.Value)
		}
		require.Equal(b, []*blob{{Text: " k\r\n", Size: 4}, {Hex: "00ff3c", Size: 3}, nil, {}, {}, nil}, got)
		require.Len(b, b.search("").Records[0].Headers, 2)
		require.Equal(b, "\x00\xff<", b.call("record?topic=t&partition=1&offset=0&download", "", http.StatusOK))
	})
}

func TestTailFollowsLeadersAndSkipsFloods(t *testing.T) {
	onCluster(t, 3, func(b *bench) {
		b.create("t", 1)
		b.send(numbered("t", 150)...)
		position := new(tail)
		expect := func(first, last, skipped jsonInt64) {
			b.Helper()
			var event tailEvent
			for i := 0; len(event.Records) == 0; i++ {
				require.Less(b, i, 20)
				testwait.Sleep(time.Second)
				event = decoded[tailEvent](b.call("tail?topic=t", string(encodeJSON(position)), http.StatusOK))
				position = event.Position
			}
			require.Equal(b, []jsonInt64{first, last, skipped}, []jsonInt64{event.Records[0].Offset, event.Records[len(event.Records)-1].Offset, event.Skipped})
		}
		expect(50, 149, 0)
		b.send(numbered("t", 1000)...)
		expect(1050, 1149, 900)
		leader := b.cluster.Leader("t", 0)
		b.cluster.Kill(leader)
		b.send(numbered("t", 1)...)
		expect(1150, 1150, 0)
		b.cluster.Restart(leader)
		deleted := position.TopicID
		require.NoError(b, b.client.DeleteTopics(b.Context(), "t"))
		b.create("t", 1)
		b.send(numbered("t", 1)...)
		expect(0, 0, 0)
		require.NotEqual(b, deleted, position.TopicID)
	})
}

func FuzzParsers(f *testing.F) {
	f.Add("topic=t&cursor=0:1,7:9223372036854775807&keyHex=ff", uint8(9))
	f.Add("\ufeff€\x00\xff", uint8(4))
	f.Add("0x1a:\r\n\t/a\n /[::1]:5[1](queued=0,sid=0x1a,lop=PING,to=4000)", uint8(200))
	f.Fuzz(func(t *testing.T, text string, limit uint8) {
		sent := decoded[*blob](encodeJSON(newBlob([]byte(text), int(limit))))
		back := must(sent.bytes("value"))
		require.LessOrEqual(t, len(back), int(limit))
		require.Equal(t, text[:len(back)], string(back))
		require.Equal(t, len(back) < len(text), sent.Clipped)

		values, _ := url.ParseQuery(text)
		if c, err := parseCursor(values.Get("cursor")); err == nil {
			require.Equal(t, c, must(parseCursor(c.String())))
		}
		if _, err := parseQuery(values); err != nil {
			require.Equal(t, http.StatusBadRequest, statusOf(err))
		}
		for _, s := range parseSessions(text, text, text) {
			require.Contains(t, text, "sid="+s.ID)
		}
	})
}
