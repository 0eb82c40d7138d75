package acl

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

// judgeEach is Kafka's rule, said the slow way.
func judgeEach(all []Binding, c Client, op Operation, t Type, name string) Verdict {
	found, allowed := false, false
	for _, b := range all {
		if b.Type != t || !((b.Pattern == Literal && (b.Name == name || b.Name == "*")) || (b.Pattern == Prefixed && strings.HasPrefix(name, b.Name))) {
			continue
		}
		found = true
		if (b.Principal != c.Principal && b.Principal != "User:*") || (b.Host != c.Host && b.Host != "*") {
			continue
		}
		if b.Permission == Deny && (b.Operation == op || b.Operation == All) {
			return Denied
		}
		implied := map[Operation]Operation{Read: Describe, Write: Describe, Delete: Describe, Alter: Describe, AlterConfigs: DescribeConfigs, All: op}
		allowed = allowed || (b.Permission == Allow && (b.Operation == op || implied[b.Operation] == op))
	}
	return map[[2]bool]Verdict{{true, true}: Allowed, {true, false}: NotAllowed}[[2]bool{found, allowed}]
}

// Random ACLs go through their znodes into a set, which judges as the list does.
func TestSetJudgesAsTheList(t *testing.T) {
	for seed := range uint64(1000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		names := []string{"a", "ab", "abc", "b", "a/b", "*"}
		op := func() Operation { return pick(rng, Read, Write, Create, Describe, AlterConfigs, DescribeConfigs) }
		set, all := new(Set).Clone(), []Binding{}
		for range rng.IntN(12) {
			b := Binding{
				Resource{pick(rng, Topic, Topic, Group), pick(rng, Literal, Prefixed), pick(rng, names...)},
				Entry{pick(rng, "User:a", "User:A", "User:*", "Group:a"), pick(rng, "*", "*", "::1", "10.0.0.1"), pick(rng, op(), All), pick(rng, Allow, Allow, Deny)},
			}
			r, ok := ParsePath(b.Path())
			require.True(t, ok)
			e := b.Entry
			e.Host = strings.Replace(e.Host, "::1", "0:0:0:0:0:0:0:1", 1)
			stored, err := Stored{}.WithValue(Encode(append(set.List(r).Select(everything), e)))
			require.NoError(t, err)
			set.Put(r, stored.List())
			all = append(all, b)
		}
		c, some := Client{"User:a", "::1"}, false
		for _, name := range append(names, "", "ax", "abx", "abcx", "bx", "a/bx", "*x") {
			op := op()
			want := judgeEach(all, c, op, Topic, name)
			require.Equal(t, want, set.Judge(c, op, Topic, name), "seed %d: %v %q", seed, op, name)
			matched := set.Resources(&Filter{ResourceType: Topic, ResourceName: &name, ResourcePatternType: kmsg.ACLResourcePatternTypeMatch})
			require.Equal(t, want == NoACL, len(matched) == 0, "seed %d", seed)
			some = some || judgeEach(all, c, Write, Topic, name) == Allowed
		}
		require.Equal(t, some, set.JudgeSome(c, Write, Topic) == Allowed, "seed %d", seed)
		if seed == 1 {
			require.Zero(t, testing.AllocsPerRun(10, func() { set.Judge(c, Read, Topic, "abc") }))
		}
	}
}

const golden = `{"version":1,"acls":[{"principal":"User:a","permissionType":"Allow","operation":"DescribeConfigs","host":"*"}]}`

func TestZnodes(t *testing.T) {
	require.Equal(t, golden, string(Encode([]Entry{{"User:a", "*", DescribeConfigs, Allow}})))
	require.Equal(t, "/kafka-acl-extended/prefixed/TransactionalId/x", Resource{Txn, Prefixed, "x"}.Path())
	for _, path := range []string{"/kafka-acl", "/kafka-acl/Topic", "/kafka-acl/Any/x", "/kafka-acl/topic/x", "Topic/x"} {
		_, ok := ParsePath(path)
		require.False(t, ok, path)
	}
}

func TestPrincipalOfTheMarkIsReserved(t *testing.T) {
	_, err := Created(&kmsg.CreateACLsRequestCreation{
		ResourceType: Topic, ResourcePatternType: Literal, ResourceName: "a", Principal: linkPrincipal, Host: "7", Operation: All, PermissionType: Deny,
	})
	require.ErrorContains(t, err, "reserved")
}

func FuzzDecode(f *testing.F) {
	for _, s := range []string{golden, golden[:40], "null", strings.Replace(golden, "Allow", "Maybe", 1)} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		entries, err := Decode(data)
		if err != nil {
			require.Equal(t, Closed(), entries)
		}
		again, err := Decode(Encode(entries))
		require.NoError(t, err)
		require.Equal(t, entries, again)
	})
}

// JudgeEvery agrees with Judge on all names that the ACLs can tell apart.
func TestJudgeEvery(t *testing.T) {
	rng, client := rand.New(rand.NewPCG(3, 4)), Client{Principal: "User:a"}
	for range 5000 {
		set := new(Set).Clone()
		for range rng.IntN(5) {
			r := pick(rng, Resource{Topic, Literal, Wildcard}, Resource{Topic, pick(rng, Literal, Prefixed), pick(rng, "a", "ab", "b")}, Resource{Group, Literal, "a"})
			set.Put(r, with(set.List(r), Entry{pick(rng, "User:a", "User:b", everybody), Wildcard, pick(rng, Read, Write, All), pick(rng, Allow, Allow, Deny)}))
		}
		for _, open := range []bool{false, true} {
			grants := func(v Verdict) bool { return v == Allowed || (open && v == NoACL) }
			want := true
			for _, name := range []string{"a", "ax", "ab", "abx", "b", "bx", "x"} {
				want = want && grants(set.Judge(client, Read, Topic, name))
			}
			require.Equal(t, want, grants(set.JudgeEvery(client, Read, Topic)))
		}
	}
}
