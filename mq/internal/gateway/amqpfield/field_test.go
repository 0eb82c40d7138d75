package amqpfield

import (
	"encoding/binary"
	"encoding/json"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func sized(s string) string { return string(binary.BigEndian.AppendUint32(nil, uint32(len(s)))) + s }

// parse decodes a letter and a value.
func parse(t *testing.T, encoded string) Value {
	table, rest, err := DecodeTable([]byte(sized("\x01v"+encoded) + "rest"))
	require.NoError(t, err)
	require.Equal(t, "rest", string(rest))
	require.Len(t, table, 1)
	return table[0].Value
}

func TestEveryKindKeepsItsBytes(t *testing.T) {
	for encoded, text := range map[string]string{
		"V":                                  "",
		"t\x01":                              "true",
		"b\xff":                              "-1",
		"B\xff":                              "255",
		"s\xff\xfe":                          "-2",
		"u\xff\xfe":                          "65534",
		"I\xff\xff\xff\xfd":                  "-3",
		"i\xff\xff\xff\xfd":                  "4294967293",
		"l\xff\xff\xff\xff\xff\xff\xff\xfc":  "-4",
		"f\x3d\xcc\xcc\xcd":                  "0.1",
		"d\x3f\xf8\x00\x00\x00\x00\x00\x00":  "1.5",
		"D\x02\x00\x00\x01\x3a":              "3.14",
		"D\x03\xff\xff\xff\xfb":              "-0.005",
		"D\xff\x00\x00\x00\x07":              "7e-255",
		"T\x00\x00\x00\x00\x00\x00\x01\x00":  "256",
		"S" + sized("é\""):                   "é\"",
		"x" + sized("\xff"):                  "\xff",
		"A" + sized("Vt\x00x"+sized("\xff")): `[null,false,"/w=="]`,
		"F" + sized("\x01\nS"+sized("\"")):   `{"\u000a":"\""}`,
	} {
		v := parse(t, encoded)
		require.Equal(t, Kind(encoded[0]), v.Kind())
		require.Equal(t, text, v.String())
		require.Equal(t, encoded, string(v.append(nil)))
	}
	require.Equal(t, Int(1), parse(t, "L\x00\x00\x00\x00\x00\x00\x00\x01"))
}

func TestEqual(t *testing.T) {
	a, b := Entry{"a", Int(1)}, Entry{"b", String("x")}
	classes := [][]Value{
		{{}},
		{Bool(false)},
		{Bool(true), parse(t, "t\x02")},
		{Int(1), Int32(1), parse(t, "B\x01")},
		{Int(-1), parse(t, "b\xff")},
		{Timestamp(1)},
		{parse(t, "f\x3f\x80\x00\x00"), parse(t, "d\x3f\xf0\x00\x00\x00\x00\x00\x00")},
		{String("1"), Bytes([]byte("1"))},
		{String("")},
		{Array()},
		{Nested(nil)},
		{Array(Int(1), Int(2)), Array(Int32(1), Int32(2))},
		{Array(Int(2), Int(1))},
		{Nested(Table{a, b}), Nested(Table{b, {"a", Int32(1)}}), Nested(Table{a, b, {"a", Int(2)}})},
		{Nested(Table{a})},
	}
	for i, class := range classes {
		for j, other := range classes {
			for _, v := range class {
				for _, w := range other {
					require.Equal(t, i == j, v.Equal(w), "%v %v and %v %v", v.Kind(), v, w.Kind(), w)
					require.Equal(t, i == j, Table{{"v", v}}.Equal(Table{{"v", w}}))
				}
			}
		}
	}
}

func TestWithAndWithoutCopy(t *testing.T) {
	table := append(make(Table, 0, 9), Entry{"a", Int(1)}, Entry{"b", Int(2)})
	c, d := table.With("c", Int(3)), table.With("d", Int(4))
	require.Equal(t, `{"a":1,"b":2,"c":3} {"a":1,"b":2,"d":4}`, c.String()+" "+d.String())
	require.Equal(t, `{"a":5,"b":2} {"b":2}`, table.With("a", Int(5)).String()+" "+table.Without("a").String())
	require.Equal(t, `{"a":1,"b":2}`, table.String())
}

func TestLimits(t *testing.T) {
	v := Array()
	for range DepthMax - 2 {
		v = Array(v)
	}
	_, _, err := DecodeTable(Table{{"v", v}}.Append(nil))
	require.NoError(t, err)
	_, _, err = DecodeTable(Table{{"v", Array(v)}}.Append(nil))
	require.ErrorContains(t, err, "nested more than 32 deep")
	_, _, err = DecodeTable(Table{{"v", String(strings.Repeat("x", SizeMax))}}.Append(nil))
	require.ErrorContains(t, err, "more than 1048576")
	for input, want := range map[string]string{
		"\xff\xff\xff\xff":                   "more than",
		sized("\x01vS\xff\xff\xff\xff"):      "longer than",
		sized("\x01v"):                       "longer than",
		sized("\x01vA" + sized("Z")):         "unknown type 'Z'",
		sized("\x01vA"+sized("s\x00")) + "x": "longer than",
	} {
		_, _, err := DecodeTable([]byte(input))
		require.ErrorContains(t, err, want)
	}
}

func TestPropertiesGoldenBytes(t *testing.T) {
	const all = "\xff\xfc\x01a\x01b\x00\x00\x00\x03\x01cV\x02\x09\x01d\x01e\x01f\x01g\x00\x00\x00\x00\x00\x00\x00\x07\x01h\x01i\x01j\x01k"
	want := Properties{"a", "b", Table{{Name: "c"}}, 2, 9, "d", "e", "f", "g", 7, "h", "i", "j", "k", 0}
	require.Equal(t, all, string(want.Append(nil)))
	got, err := DecodeProperties([]byte(all))
	require.NoError(t, err)
	require.Equal(t, want, got)

	got, err = DecodeProperties([]byte("\x88\x00\x00\x00"))
	require.NoError(t, err)
	require.Equal(t, Properties{Zero: HasContentType | HasPriority}, got)
	for _, bad := range []string{"", "\x00\x01", "\x00\x02", "\x00\x00x", "\x80\x00\x02a"} {
		_, err := DecodeProperties([]byte(bad))
		require.Error(t, err, "%q", bad)
	}
}

func randomTable(rng *rand.Rand, depth int) (t Table) {
	for range rng.IntN(5) {
		t = append(t, Entry{strings.Repeat("n", rng.IntN(3)), randomValue(rng, depth)})
	}
	return t
}

func randomValue(rng *rand.Rand, depth int) Value {
	const letters = "VtbBsuIilfdDTSxAF"
	switch kind := Kind(letters[rng.IntN(len(letters))]); {
	case width(kind) > 0:
		return Value{kind: kind, bits: rng.Uint64() >> (64 - 8*width(kind))}
	case kind == KindString || kind == KindBytes:
		return Value{kind: kind, data: string(binary.AppendUvarint(nil, rng.Uint64()>>rng.IntN(64)))}
	case kind == KindArray && depth > 0:
		return Array(randomValue(rng, depth-1), randomValue(rng, depth-1))
	case kind == KindTable && depth > 0:
		return Nested(randomTable(rng, depth-1))
	}
	return Value{}
}

func randomProperties(seed uint64) Properties {
	rng := rand.New(rand.NewPCG(seed, 0))
	p := Properties{Headers: randomTable(rng, 4), Priority: uint8(rng.IntN(2)), Type: "ab"[:rng.IntN(3)]}
	p.Zero = Flags(rng.Uint32()) / HasClusterID * HasClusterID &^ p.nonzero()
	return p
}

func TestRandomPropertiesSurviveAndNoPartOfThemDecodes(t *testing.T) {
	for seed := range uint64(300) {
		want := randomProperties(seed)
		encoded := want.Append(nil)
		got, err := DecodeProperties(encoded)
		require.NoError(t, err, "seed %d", seed)
		require.Equal(t, want, got, "seed %d", seed)
		require.True(t, json.Valid([]byte(got.Headers.String())), "seed %d", seed)
		require.Len(t, got.Headers.Append(nil), got.Headers.Size(), "seed %d", seed)
		for n := range encoded {
			if _, err := DecodeProperties(encoded[:n]); err == nil {
				t.Fatalf("seed %d: the first %d bytes decode", seed, n)
			}
		}
	}
}

func FuzzProperties(f *testing.F) {
	for seed := range uint64(8) {
		p := randomProperties(seed)
		f.Add(p.Append(nil))
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		_, _, _ = DecodeTable(input)
		p, err := DecodeProperties(input)
		if err != nil {
			return
		}
		again, err := DecodeProperties(p.Append(nil))
		require.NoError(t, err)
		require.Equal(t, p, again)
		require.True(t, p.Headers.Equal(p.Headers.Canonical()))
		require.True(t, json.Valid([]byte(p.Headers.String())))
	})
}

// Bytes returns a value of KindBytes with a copy of b.
func Bytes(b []byte) Value { return Value{kind: KindBytes, data: string(b)} }
