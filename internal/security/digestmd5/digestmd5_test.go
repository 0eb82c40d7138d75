package digestmd5

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const testNonce = "OA6MG9tEQGm2hh"

var testUsers = map[string]Key{"bob": NewKey("bob", Realm, "secret"), "eve": NewKey("eve", Realm, "evil")}

// The example of RFC 2831, section 4.
func TestExampleOfTheRFC(t *testing.T) {
	e := exchange{
		key: NewKey("chris", "elwood.innosoft.com", "secret"), nonce: testNonce, cnonce: "OA6MHXh6VqTrRk",
		uri: "imap/elwood.innosoft.com",
	}
	require.Equal(t, "d388dad90d4bbd760a152321f2143af7", e.response(clientMethod))
	require.Equal(t, "ea40f60335c427b5527b84dbabcdfffd", e.response(serverMethod))
}

// The challenge is the one that Apache ZooKeeper 3.9.5 sends.
func TestChallenge(t *testing.T) {
	require.Equal(t, `realm="zk-sasl-md5",nonce="n",charset=utf-8,algorithm=md5-sess`, string(Challenge("n")))
}

func TestBothSides(t *testing.T) {
	for _, who := range [][2]string{{"bob", "secret"}, {`q"uo\te`, `pass,"word\`}, {"ännä", "grün"}, {"猫", "魚"}, {"a b", ""}} {
		users := map[string]Key{who[0]: NewKey(who[0], Realm, who[1])}
		response, want, err := Respond(Challenge(testNonce), who[0], who[1], "c")
		require.NoError(t, err)
		user, proof, err := Verify(testNonce, response, users)
		require.NoError(t, err)
		require.Equal(t, who[0], user)
		require.NoError(t, CheckProof(proof, want))
		require.ErrorIs(t, CheckProof([]byte("rspauth="+strings.Repeat("0", 32)), want), ErrRefused)
		require.ErrorIs(t, CheckProof(nil, want), ErrRefused)
		require.ErrorIs(t, CheckProof(response, want), ErrRefused)
	}
}

// Java hashes a text as ISO 8859-1 if it can, and otherwise as UTF-8.
func TestCharacters(t *testing.T) {
	require.Equal(t, "gr\xfcn", latin1("grün"))
	require.Equal(t, "猫ü", latin1("猫ü"))
	require.Equal(t, "\xff\xfe", latin1("\xff\xfe"), "not UTF-8: as it is")
}

// with returns a valid response of the user bob with the given edits applied.
func with(t *testing.T, edit ...string) []byte {
	response, _, err := Respond(Challenge(testNonce), "bob", "secret", "c")
	require.NoError(t, err)
	text := strings.NewReplacer(edit...).Replace(string(response))
	require.NotEqual(t, string(response), text)
	return []byte(text)
}

func TestRefused(t *testing.T) {
	right, _, err := Respond(Challenge(testNonce), "bob", "secret", "c")
	require.NoError(t, err)
	wrong, _, err := Respond(Challenge(testNonce), "bob", "Secret", "c")
	require.NoError(t, err)
	nobody, _, err := Respond(Challenge(testNonce), "nobody", "secret", "c")
	require.NoError(t, err)
	for name, token := range map[string][]byte{
		"wrong password": wrong, "no such user": nobody,
		"another user":       with(t, `username="bob"`, `username="eve"`),
		"another nonce":      with(t, testNonce, "OA6MG9tEQGm2hi"),
		"another cnonce":     with(t, `cnonce="c"`, `cnonce="d"`),
		"another realm":      with(t, `realm="zk-sasl-md5"`, `realm="elsewhere"`),
		"no realm":           with(t, `realm="zk-sasl-md5",`, ""),
		"another service":    with(t, URI, "kafka/zk-sasl-md5"),
		"another host":       with(t, URI, "zookeeper/zk-sasl-md5/other"),
		"no digest-uri":      with(t, "digest-uri=", "digest-url="),
		"nonce used twice":   with(t, "nc=00000001", "nc=00000002"),
		"odd nonce count":    with(t, "nc=00000001", "nc=1"),
		"integrity":          with(t, "qop=auth", "qop=auth-int"),
		"charset":            with(t, "charset=utf-8", "charset=latin1"),
		"acts as another":    with(t, "qop=auth", `qop=auth,authzid="eve"`),
		"no response":        with(t, "response=", "answer="),
		"response cut":       right[:len(right)-len(",qop=auth")-1],
		"directive twice":    append(slices.Clone(right), `,username="bob"`...),
		"quote without end":  with(t, `cnonce="c"`, `cnonce="c`),
		"escape without end": append(slices.Clone(right), `,x="\`...),
		"stuck to a quote":   with(t, `cnonce="c"`, `cnonce="c"c`),
		"no name":            append(slices.Clone(right), ",=x"...),
		"no value":           append(slices.Clone(right), ",x="...),
		"two words":          append(slices.Clone(right), ",x y=z"...),
		"too long":           append(slices.Clone(right), strings.Repeat(",", ResponseBytesMax)...),
		"empty":              {},
		"zeros":              make([]byte, 100),
	} {
		user, proof, err := Verify(testNonce, token, testUsers)
		require.ErrorIs(t, err, ErrRefused, name)
		require.Empty(t, user, name)
		require.Nil(t, proof, name)
		require.NotContains(t, err.Error(), "secret", name)
	}
	_, _, err = Verify("", with(t, testNonce, ""), testUsers)
	require.ErrorIs(t, err, ErrRefused, "there was no challenge")
	for i := range len(right) - len(",qop=auth") {
		_, _, err := Verify(testNonce, right[:i], testUsers)
		require.ErrorIs(t, err, ErrRefused)
	}
	_, _, err = Verify(testNonce, right, nil)
	require.ErrorIs(t, err, ErrRefused)
}

// The server accepts responses that omit optional directives or spell them differently.
func TestAccepted(t *testing.T) {
	for name, token := range map[string][]byte{
		"no count":      with(t, "nc=00000001,", ""),
		"no protection": with(t, ",qop=auth", ""),
		"no charset":    with(t, "charset=utf-8,", ""),
		"quoted":        with(t, "qop=auth", `qop="auth"`, "nc=00000001", ` NC = "00000001" `),
		"blanks":        with(t, ",", "\r\n\t ,, "),
		"more":          with(t, "qop=auth", `qop=auth,maxbuf=65536,cipher="rc4",nonce-count=x`),
	} {
		user, _, err := Verify(testNonce, token, testUsers)
		require.NoError(t, err, name)
		require.Equal(t, "bob", user)
	}
	bob := "bob"
	e := exchange{key: testUsers["bob"], nonce: testNonce, cnonce: "c", uri: "ZooKeeper/ZK-SASL-md5", authzid: &bob}
	right, _, err := Respond(Challenge(testNonce), "bob", "secret", "c")
	require.NoError(t, err)
	before, _, _ := strings.Cut(string(right), "digest-uri=")
	user, _, err := Verify(testNonce, []byte(before+`digest-uri="`+e.uri+`",response=`+e.response(clientMethod)+`,authzid="bob"`), testUsers)
	require.NoError(t, err, "as Java's client says it")
	require.Equal(t, "bob", user)
}

func TestOddChallenges(t *testing.T) {
	for name, token := range map[string]string{
		"empty":       "",
		"no nonce":    `realm="zk-sasl-md5",charset=utf-8,algorithm=md5-sess`,
		"algorithm":   `realm="r",nonce="n",algorithm=md5`,
		"none":        `realm="r",nonce="n"`,
		"charset":     `realm="r",nonce="n",charset=latin1,algorithm=md5-sess`,
		"protection":  `realm="r",nonce="n",qop="auth-int,auth-conf",algorithm=md5-sess`,
		"two nonces":  `nonce="n",nonce="m",algorithm=md5-sess`,
		"too long":    `nonce="` + strings.Repeat("n", ChallengeBytesMax) + `",algorithm=md5-sess`,
		"the proof":   "rspauth=" + strings.Repeat("0", 32),
		"not a token": "\x00\xff=\"\\",
	} {
		_, _, err := Respond([]byte(token), "bob", "secret", "c")
		require.ErrorIs(t, err, ErrRefused, name)
	}
	_, _, err := Respond([]byte(`nonce="n",qop="auth-conf, auth",algorithm=md5-sess`), "bob", "secret", "c")
	require.NoError(t, err)
}

// No token makes either side panic or authenticates without the password, and a client's response to any challenge can
// be parsed.
func FuzzTokens(f *testing.F) {
	right, _, err := Respond(Challenge(testNonce), "bob", "secret", "c")
	require.NoError(f, err)
	f.Add(right)
	f.Add(Challenge(testNonce))
	f.Add([]byte(`rspauth=ea40f60335c427b5527b84dbabcdfffd`))
	f.Add([]byte(`username="\"`))
	f.Fuzz(func(t *testing.T, token []byte) {
		if user, _, err := Verify(testNonce, token, testUsers); err == nil {
			e := exchange{key: testUsers["bob"], nonce: testNonce, cnonce: "c", uri: URI}
			require.Equal(t, "bob", user)
			require.Contains(t, string(token), e.response(clientMethod))
		}
		if response, proof, err := Respond(token, "bob", "secret", "c"); err == nil {
			_, err := parse(response, 2*ResponseBytesMax+1000, "nonce")
			require.NoError(t, err)
			require.Error(t, CheckProof(token, proof))
		}
	})
}
