package zkclients

import (
	"encoding/binary"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// TestWireOnApache shows that the table is right.
func TestWireOnApache(t *testing.T) { wireTable(t, harness.StartApacheZK(t, 1)) }

// TestWireOnOurs compares our answers, byte for byte where it matters, with those
// that the table was measured from.
func TestWireOnOurs(t *testing.T) {
	onOurs(t, wireTable)
}

// wireRow is one request on a connection of its own. /w exists, and so do its
// children p (persistent) and e (ephemeral).
type wireRow struct {
	name   string
	op     int32
	body   harness.Packer
	want   string
	apache string // where Apache ZooKeeper 3.8, which we have here, differs from 3.9
}

const (
	wireLong = 0x7fffffff
	wireSkip = "skip" // 3.8 does not answer
)

var wireRows = []wireRow{
	{"create below nothing, bad name", 1, harness.Packer{}.Create("/missing/.", 0), "-101+0 open", ""},
	{"create bad name", 1, harness.Packer{}.Create("/w/.", 0), "-8+0 open", ""},
	{"create empty path", 1, harness.Packer{}.Create("", 0), "-8+0 open", ""},
	{"create relative path", 1, harness.Packer{}.Create("x", 0), "-8+0 open", ""},
	{"create slash at the end", 1, harness.Packer{}.Create("/w/x/", 0), "-101+0 open", ""},
	{"create below p with a slash at the end", 1, harness.Packer{}.Create("/w/p/", 0), "-8+0 open", ""},
	{"create control character", 1, harness.Packer{}.Create("/w/\x01", 0), "-8+0 open", ""},
	{"create NUL", 1, harness.Packer{}.Create("/w/\x00", 0), "-8+0 open", ""},
	{"create below ephemeral", 1, harness.Packer{}.Create("/w/e/x", 0), "-108+0 open", ""},
	{"create existing", 1, harness.Packer{}.Create("/w/p", 0), "-110+0 open", ""},
	{"create root", 1, harness.Packer{}.Create("/", 0), "-110+0 open", ""},
	{"create flag 4", 1, harness.Packer{}.Create("/w/f4", 4), "0+9 open", ""},
	{"create flag 5", 1, harness.Packer{}.Create("/w/f5", 5), "-6+0 open", "-8+0 open"}, // ours has no such znodes yet, Apache's no such flag here,
	{"create flag 7", 1, harness.Packer{}.Create("/w/f7", 7), "-8+0 open", ""},
	{"create flag -1", 1, harness.Packer{}.Create("/w/f-1", -1), "-8+0 open", ""},
	{"create sequence of digits only", 1, harness.Packer{}.Create("/w/", 2), "0+17 open", ""},
	{"create null data", 1, harness.Packer{}.Str("/w/null").I32(-1).Open().I32(0), "0+11 open", ""},
	{"create empty acl", 1, harness.Packer{}.Str("/w/x").Str("").I32(0).I32(0), "-114+0 open", ""},
	{"create null acl", 1, harness.Packer{}.Str("/w/x").Str("").I32(-1).I32(0), "-114+0 open", ""},
	{"create acl of unknown scheme", 1, harness.Packer{}.Str("/w/x").Str("").ACL(31, "palm", "x").I32(0), "-114+0 open", ""},
	{"create acl world:x", 1, harness.Packer{}.Str("/w/x").Str("").ACL(31, "world", "x").I32(0), "-114+0 open", ""},
	{"create acl bad ip", 1, harness.Packer{}.Str("/w/x").Str("").ACL(31, "ip", "1.2.3").I32(0), "-114+0 open", ""},
	{"create acl auth of nobody", 1, harness.Packer{}.Str("/w/x").Str("").ACL(31, "auth", "").I32(0), "-114+0 open", ""},
	{"create2", 15, harness.Packer{}.Create("/w/c2", 0), "0+77 open", ""},
	{"createContainer flag 0", 19, harness.Packer{}.Create("/w/c0", 0), "0+77 open", ""},
	{"createContainer flag 4", 19, harness.Packer{}.Create("/w/c4", 4), "0+77 open", ""},
	{"create cut off", 1, harness.Packer{}.Str("/w/x").Str("x"), "-5+0 open", ""},
	{"create path longer than the frame", 1, harness.Packer{}.I32(1000), "-5+0 open", ""},
	{"create path of negative length", 1, harness.Packer{}.I32(-7), "-5+0 open", ""},
	{"create count bomb", 1, harness.Packer{}.Str("/w/x").Str("x").I32(wireLong), "-5+0 open", ""},
	{"delete version -2", 2, harness.Packer{}.Str("/w/p").I32(-2), "-103+0 open", ""},
	{"delete version of parent before children", 2, harness.Packer{}.Str("/w").I32(7), "-103+0 open", ""},
	{"delete parent", 2, harness.Packer{}.Str("/w").I32(-1), "-111+0 open", ""},
	{"delete nothing", 2, harness.Packer{}.Str("/w/none").I32(-1), "-101+0 open", ""},
	{"delete root", 2, harness.Packer{}.Str("/").I32(-1), "-8+0 open", ""},
	{"delete empty", 2, harness.Packer{}.Str("").I32(-1), "-8+0 open", ""},
	{"delete /zookeeper", 2, harness.Packer{}.Str("/zookeeper").I32(-1), "-8+0 open", ""},
	{"exists", 3, harness.Packer{}.Str("/w").Flag(false), "0+68 open", ""},
	{"exists nothing", 3, harness.Packer{}.Str("/w/none").Flag(true), "-101+0 open", ""},
	{"exists double slash", 3, harness.Packer{}.Str("//").Flag(false), "-101+0 open", ""},
	{"exists NUL", 3, harness.Packer{}.Str("/w\x00").Flag(false), "-8+0 open", ""},
	{"getData empty path is the root", 4, harness.Packer{}.Str("").Flag(false), "0+72 open", ""},
	{"getData relative", 4, harness.Packer{}.Str("w").Flag(false), "-101+0 open", ""},
	{"getData", 4, harness.Packer{}.Str("/w/p").Flag(true), "0+73 open", ""},
	{"setData version", 5, harness.Packer{}.Str("/w/p").Str("y").I32(9), "-103+0 open", ""},
	{"setData nothing", 5, harness.Packer{}.Str("/w/none").Str("y").I32(-1), "-101+0 open", ""},
	{"setData root", 5, harness.Packer{}.Str("/").Str("").I32(9), "-103+0 open", ""},
	{"getACL", 6, harness.Packer{}.Str("/w/p"), "0+95 open", ""},
	{"setACL empty", 7, harness.Packer{}.Str("/w/p").I32(0).I32(-1), "-114+0 open", ""},
	{"setACL version", 7, harness.Packer{}.Str("/w/p").Open().I32(5), "-103+0 open", ""},
	{"getChildren nothing", 8, harness.Packer{}.Str("/w/none").Flag(true), "-101+0 open", ""},
	{"getChildren leaf", 8, harness.Packer{}.Str("/w/p").Flag(false), "0+4 open", ""},
	{"getChildren2 leaf", 12, harness.Packer{}.Str("/w/p").Flag(false), "0+72 open", ""},
	{"sync of nothing", 9, harness.Packer{}.Str("/w/none"), "0+11 open", ""},
	{"check at top level", 13, harness.Packer{}.Str("/w").I32(-1), "-6+0 closed", wireSkip},
	{"multi empty", 14, harness.Packer{}.End(), "0+9 open", ""},
	{"multi that fails", 14, harness.Packer{}.Multi(13).Str("/w").I32(-1).Multi(13).Str("/w").I32(99).Multi(2).Str("/w").I32(-1).End(), "0+48 open", ""},
	{"multi with a get", 14, harness.Packer{}.Multi(4).Str("/w").Flag(false).End(), "-5+0 open", ""},
	{"multi without end", 14, harness.Packer{}.Multi(13).Str("/w").I32(-1), "-5+0 open", ""},
	{"multiRead", 22, harness.Packer{}.Multi(4).Str("/w/p").Flag(false).Multi(8).Str("/w/none").Flag(false).End(), "0+104 open", ""},
	{"multiRead with a delete", 22, harness.Packer{}.Multi(2).Str("/w").I32(-1).End(), "-5+0 open", "-5+9 open"},
	{"checkWatches of none", 17, harness.Packer{}.Str("/w").I32(3), "-121+0 open", ""},
	{"removeWatches of none", 18, harness.Packer{}.Str("/w").I32(3), "-121+0 open", ""},
	{"removeWatches of unknown type", 18, harness.Packer{}.Str("/w").I32(9), "-5+0 open", ""},
	{"addWatch of nothing", 106, harness.Packer{}.Str("/w/none").I32(0), "0+4 open", ""},
	{"addWatch recursive", 106, harness.Packer{}.Str("/w").I32(1), "0+4 open", ""},
	{"addWatch mode 2", 106, harness.Packer{}.Str("/w").I32(2), "-5+0 open", ""},
	{"getEphemerals of another", 103, harness.Packer{}.Str("/"), "0+4 open", ""},
	{"getAllChildrenNumber of nothing", 104, harness.Packer{}.Str("/w/none"), "-101+0 open", ""},
	{"getAllChildrenNumber of leaf", 104, harness.Packer{}.Str("/w/p"), "0+4 open", ""},
	{"unknown operation", 4711, harness.Packer{}, "-6+0 closed", ""},
	{"operation -10", -10, harness.Packer{}.I32(1), "-5+0 open", wireSkip},
	{"auth of unknown scheme", 100, harness.Packer{}.I32(0).Str("palm").Str("x"), "-115+0 closed", ""},
	{"auth digest", 100, harness.Packer{}.I32(0).Str("digest").Str("a:b"), "0+0 open", ""},
	{"auth digest without colon", 100, harness.Packer{}.I32(0).Str("digest").Str("nocolon"), "0+0 open", ""},
	{"setWatches", 101, harness.Packer{}.I64(1).I32(1).Str("/w/p").I32(1).Str("/w/p").I32(1).Str("/w/none"), "event3:/w/p event1:/w/p event2:/w/none 0+0 open", ""},
	{"setWatches2", 105, harness.Packer{}.I64(1 << 60).I32(1).Str("/w/gone").I32(0).I32(0).I32(1).Str("/w").I32(1).Str("/w"), "event2:/w/gone 0+0 open", ""},
	{"closeSession", -11, harness.Packer{}, "0+0 closed", ""},
}

func wireTable(t *testing.T, tg *harness.ZKTarget) {
	setup := harness.DialRaw(t, tg)
	setup.Hello(t)
	for _, path := range []string{"/w", "/w/p"} {
		require.NotContains(t, setup.Answer(t, 1, harness.Packer{}.Create(path, 0)), "closed")
	}
	require.Equal(t, "0+8 open", setup.Answer(t, 1, harness.Packer{}.Create("/w/e", 1)))
	for _, row := range wireRows {
		t.Run(row.name, func(t *testing.T) {
			want := row.want
			if tg.Apache && row.apache != "" {
				want = row.apache
			}
			if want == wireSkip {
				t.Skip("ZooKeeper 3.8 does not answer; 3.9 does")
			}
			c := harness.DialRaw(t, tg)
			c.Hello(t)
			require.Equal(t, want, c.Answer(t, row.op, row.body))
		})
	}
	t.Run("handshakes", func(t *testing.T) { wireHandshakes(t, tg, setup) })
}

// wireHandshakes goes through what may come first on a connection.
func wireHandshakes(t *testing.T, tg *harness.ZKTarget, setup *harness.RawConn) {
	zeros := strings.Repeat("\x00", 16)
	refusal := harness.Packer{}.I32(0).I32(0).I64(0).Str(zeros)
	ahead := "closed"
	if !tg.Apache { // what it has seen is gone, and so is its session: it is told, and starts over
		ahead = string(refusal.Flag(false))
	}
	for _, c := range []struct {
		name string
		raw  []byte
		want string // the reply, or "closed"
	}{
		{"length 0", harness.Packer{}.I32(0), "closed"},
		{"length negative", harness.Packer{}.I32(-1), "closed"},
		{"length beyond the limit", harness.Packer{}.I32(16 << 20), "closed"},
		{"not a protocol", []byte("GET / HTTP/1.0\r\n\r\n"), "closed"},
		{"wrong password", harness.Packer{}.I32(45).I32(0).I64(0).I32(4000).I64(setup.Session).Str("0123456789abcdef").Flag(false), string(refusal.Flag(false))},
		{"no such session", harness.Packer{}.I32(44).I32(0).I64(0).I32(4000).I64(4711).Str("0123456789abcdef"), string(refusal)},
		{"zxid of the future", harness.Packer{}.I32(45).I32(0).I64(1 << 60).I32(4000).I64(0).Str(zeros).Flag(false), ahead},
	} {
		t.Run(c.name, func(t *testing.T) {
			conn := harness.DialRaw(t, tg)
			conn.Write(c.raw)
			got := conn.Recv(t)
			if c.want == "closed" {
				require.Nil(t, got)
				return
			}
			require.Equal(t, []byte(c.want), got)
			require.Nil(t, conn.Recv(t), "closed after a refusal")
		})
	}
	for name, timeouts := range map[string][2]int32{"too short": {1, 400}, "negative": {-1, 400}, "as asked": {1500, 1500}} {
		t.Run("timeout "+name, func(t *testing.T) {
			conn := harness.DialRaw(t, tg)
			conn.Send(harness.Packer{}.I32(0).I64(0).I32(timeouts[0]).I64(0).Str(zeros))
			b := conn.Recv(t)
			require.Len(t, b, 36, "no read-only byte for who sent none")
			if got := int32(binary.BigEndian.Uint32(b[4:])); tg.Apache {
				require.Equal(t, timeouts[1], got)
			} else {
				require.Equal(t, max(timeouts[0], 200), got) // its tick is half as long
			}
		})
	}
}
