package security

import (
	"context"
	"crypto/md5"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

var saslProvider = []string{"zookeeper.authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider", "zookeeper.superUser=root"}

// saslTargets are Apache ZooKeeper 3.9 and ours, with the same JAAS file and
// properties.
func saslTargets(t testing.TB, properties ...string) []*harness.DiffTarget {
	properties = append([]string{"java.security.auth.login.config=" + harness.JAASFile(t)}, append(saslProvider, properties...)...)
	var options []string
	for _, p := range properties {
		options = append(options, "-D"+p)
	}
	f, err := zk.ParseConfig("zoo.cfg", strings.NewReader(strings.Join(properties, "\n")))
	require.NoError(t, err)
	users, err := f.SASLUsers()
	require.NoError(t, err)
	ours := harness.DiffOurs(t, 3, func(c *zk.Config) {
		c.SASLUsers, c.SASLSuperUsers, c.SASLFailedClients, c.RequireAuth = users, f.Server.SASLSuperUsers, f.Server.SASLFailedClients, f.Server.RequireAuth
	})
	return []*harness.DiffTarget{harness.StartApacheZK39(t, append(options, "-Dfile.encoding=UTF-8")...), ours}
}

// saslTalk is a raw session in which a test says every token itself.
type saslTalk struct {
	t testing.TB
	*harness.RawConn
	xid   int32
	nonce string
	said  []string
}

func hexMD5(s string) string {
	sum := md5.Sum([]byte(s))
	return hex.EncodeToString(sum[:])
}

// response is a right one of RFC 2831, with a count, a URI and further directives.
func (c *saslTalk) response(user, password, count, uri, more string) string {
	const cnonce = "cn"
	h := md5.Sum([]byte(user + ":zk-sasl-md5:" + password))
	a1 := string(h[:]) + ":" + c.nonce + ":" + cnonce
	if _, id, ok := strings.Cut(more, `authzid="`); ok {
		a1 += ":" + strings.TrimSuffix(id, `"`)
	}
	value := hexMD5(hexMD5(a1) + ":" + c.nonce + ":" + count + ":" + cnonce + ":auth:" + hexMD5("AUTHENTICATE:"+uri))
	return fmt.Sprintf(`charset=utf-8,username="%s",realm="zk-sasl-md5",nonce="%s",nc=%s,cnonce="%s",digest-uri="%s",response=%s%s`,
		strings.ReplaceAll(user, `"`, `\"`), c.nonce, count, cnonce, uri, value, more)
}

func (c *saslTalk) right(user, password string) string {
	return c.response(user, password, "00000001", "zookeeper/zk-sasl-md5", "")
}

// ask sends a request and notes what comes back, without what is random.
func (c *saslTalk) ask(op int32, body []byte) {
	c.xid++
	c.Send(append(harness.Packer{}.I32(c.xid).I32(op), body...))
	b := c.Recv(c.t)
	if b == nil {
		c.said = append(c.said, "closed")
		return
	}
	xid, code, rest := int32(binary.BigEndian.Uint32(b)), int32(binary.BigEndian.Uint32(b[12:])), string(b[16:])
	if _, after, ok := strings.Cut(rest, `nonce="`); ok {
		c.nonce, _, _ = strings.Cut(after, `"`)
		rest = strings.ReplaceAll(rest[4:], c.nonce, "NONCE")
	}
	if _, proof, ok := strings.Cut(rest, "rspauth="); ok {
		rest = fmt.Sprintf("proof of %d", len(proof))
	}
	if op == whoAmI && code == 0 { // in the order of a hash table there
		ids := strings.Split(rest, "\x00\x00\x00")
		slices.Sort(ids)
		rest = strings.Join(ids, "")
	}
	c.said = append(c.said, fmt.Sprintf("%d: %d %q", xid, code, rest))
}

func (c *saslTalk) token(s string) { c.ask(102, harness.Packer{}.Str(s)) }

func (c *saslTalk) create(scheme, id string) {
	c.ask(1, harness.Packer{}.Str("/"+hexMD5(strings.Join(c.said, "") + scheme + id)[:9]).Str("").ACL(31, scheme, id).I32(0))
	c.said[len(c.said)-1], _, _ = strings.Cut(c.said[len(c.said)-1], ` "`) // its path
}

const whoAmI = 107

// The rest of an attempt, behind the challenge.
var saslAttempts = map[string]func(c *saslTalk){
	"right":          func(c *saslTalk) { c.token(c.right("bob", "bobsecret")); c.ask(whoAmI, nil) },
	"latin":          func(c *saslTalk) { c.token(c.right("ann", "gr\xfcn, \"=")); c.ask(whoAmI, nil) },
	"not latin":      func(c *saslTalk) { c.token(c.right("ann", "grün, \"=")); c.ask(whoAmI, nil) },
	"principal":      func(c *saslTalk) { c.token(c.right("kafka/host@realm", "kafkasecret")); c.ask(whoAmI, nil) },
	"super user":     func(c *saslTalk) { c.token(c.right("root", "rootsecret")); c.ask(whoAmI, nil) },
	"super":          func(c *saslTalk) { c.token(c.right("super", "supersecret")); c.ask(whoAmI, nil) },
	"wrong password": func(c *saslTalk) { c.token(c.right("bob", "guess")) },
	"no such user":   func(c *saslTalk) { c.token(c.right("eve", "bobsecret")) },
	"as another": func(c *saslTalk) {
		c.token(c.response("bob", "bobsecret", "00000001", "zookeeper/zk-sasl-md5", `,authzid="ann"`))
		c.ask(whoAmI, nil)
	},
	"as itself": func(c *saslTalk) {
		c.token(c.response("bob", "bobsecret", "00000001", "zookeeper/zk-sasl-md5", `,authzid="bob"`))
		c.ask(whoAmI, nil)
	},
	"URI in capitals": func(c *saslTalk) {
		c.token(c.response("bob", "bobsecret", "00000001", "ZooKeeper/ZK-sasl-md5", ""))
		c.ask(whoAmI, nil)
	},
	"another URI": func(c *saslTalk) { c.token(c.response("bob", "bobsecret", "00000001", "zookeeper/127.0.0.1", "")) },
	"nonce count": func(c *saslTalk) { c.token(c.response("bob", "bobsecret", "00000002", "zookeeper/zk-sasl-md5", "")) },
	"protection": func(c *saslTalk) {
		c.token(c.response("bob", "bobsecret", "00000001", "zookeeper/zk-sasl-md5", ",qop=auth-conf"))
	},
	"quoted, blanks": func(c *saslTalk) {
		c.token(strings.ReplaceAll(c.right("bob", "bobsecret"), ",", "\t , ,") + ` ,QOP="auth",odd=1`)
	},
	"charset":       func(c *saslTalk) { c.token(strings.Replace(c.right("bob", "bobsecret"), "utf-8", "latin1", 1)) },
	"no realm":      func(c *saslTalk) { c.token(strings.Replace(c.right("bob", "bobsecret"), "realm=", "rea=", 1)) },
	"no cnonce":     func(c *saslTalk) { c.token(strings.Replace(c.right("bob", "bobsecret"), ",cnonce=", ",cnonse=", 1)) },
	"two names":     func(c *saslTalk) { c.token(c.right("bob", "bobsecret") + `,username="bob"`) },
	"another nonce": func(c *saslTalk) { c.nonce = "x" + c.nonce; c.token(c.right("bob", "bobsecret")) },
	"cut":           func(c *saslTalk) { r := c.right("bob", "bobsecret"); c.token(r[:len(r)-1]) },
	"open quote":    func(c *saslTalk) { c.token(c.right("bob", "bobsecret") + `,x="`) },
	"empty":         func(c *saslTalk) { c.token("") },
	"too long":      func(c *saslTalk) { c.token(strings.Repeat(" ", 4097)) },
	"as long as it may": func(c *saslTalk) {
		r := c.right("bob", "bobsecret")
		c.token(r + strings.Repeat(",", 4096-len(r)))
	},
	"a second time": func(c *saslTalk) {
		c.token(c.right("bob", "bobsecret"))
		c.token("")
	},
	"not by auth": func(c *saslTalk) { c.xid = -5; c.ask(100, harness.Packer{}.I32(0).Str("sasl").Str("bob")) },
	"lists": func(c *saslTalk) {
		c.create("auth", "")
		c.token(c.right("bob", "bobsecret"))
		c.create("auth", "")
		for _, id := range []string{"bob", "", "a@b", "a/b@c", "a/b", "a/b/c", "a@b@c", "a/b/c@d", "a@b/c", "@"} {
			c.create("sasl", id)
		}
	},
}

// saslHear says an attempt to a target and returns what was heard, until the connection
// has ended or answers a ping.
func saslHear(t testing.TB, tg *harness.DiffTarget, attempt func(c *saslTalk)) []string {
	c := &saslTalk{t: t, RawConn: harness.DialRaw(t, &harness.ZKTarget{Servers: tg.Servers})}
	c.Hello(t)
	c.token("")
	attempt(c)
	c.xid = -3
	c.ask(11, nil)
	last := c.said[len(c.said)-1]
	if strings.HasPrefix(last, "-2: 0") {
		c.said[len(c.said)-1] = "open"
	}
	return c.said
}

// TestSASL has the same said to Apache ZooKeeper 3.9 and to ours: every attempt
// token by token, by our client, by kazoo and by Apache's own command line.
func TestSASL(t *testing.T) {
	t.Run("open", func(t *testing.T) {
		targets := saslTargets(t)
		saslCompare(t, targets)
		for _, tg := range targets {
			t.Run(tg.Name, func(t *testing.T) { saslByOurs(t, tg) })
		}
	})
	t.Run("required", func(t *testing.T) {
		targets := saslTargets(t, "zookeeper.sessionRequireClientSASLAuth=true")
		saslCompare(t, targets)
		t.Run("zkCli", func(t *testing.T) {
			there, here := saslByZkCli(t, targets[0]), saslByZkCli(t, targets[1])
			require.Contains(t, there, "\nWatchedEvent state:SaslAuthenticated type:None")
			// zkCli prints events on a thread of their own, anywhere between the answers.
			events := regexp.MustCompile(`\n(WATCHER::|WatchedEvent .*)\n`)
			require.Equal(t, events.FindAllString(there, -1), events.FindAllString(here, -1))
			there, here = events.ReplaceAllString(there, ""), events.ReplaceAllString(here, "")
			require.Contains(t, there, "\nsasl: bob\n")
			require.Contains(t, there, "\n'sasl,'bob\n: cdrwa\nx\n")
			require.Equal(t, there, here)
		})
		t.Run("kazoo", func(t *testing.T) {
			python := harness.KazooPython(t)
			for _, tg := range targets {
				harness.RunToDone(t, python, "testdata/kazoo_sasl.py", strings.Join(tg.Servers, ","))
			}
		})
	})
	t.Run("failed clients", func(t *testing.T) {
		if testing.Short() {
			t.Skip("starts one more JVM")
		}
		saslCompare(t, saslTargets(t, "zookeeper.allowSaslFailedClients=true"))
	})
}

func saslCompare(t *testing.T, targets []*harness.DiffTarget) {
	t.Run("tokens", func(t *testing.T) {
		for attempt, say := range saslAttempts {
			t.Run(attempt, func(t *testing.T) {
				t.Parallel() // a refusal takes its time
				require.Equal(t, saslHear(t, targets[0], say), saslHear(t, targets[1], say))
			})
		}
	})
}

// saslByOurs has our client be who it says.
func saslByOurs(t *testing.T, tg *harness.DiffTarget) {
	ctx := harness.Context(t)
	connect := func(user, password string) *zk.Client {
		cfg := zk.ClientConfig{Servers: tg.Servers}
		if user != "" {
			cfg.SASL = &zk.SASLLogin{User: user, Password: password}
		}
		c, err := zk.Connect(ctx, cfg)
		require.NoError(t, err)
		t.Cleanup(func() { c.Close() })
		return c
	}
	for user, password := range map[string]string{"bob": "bobsecret", "ann": `grün, "=`, "kafka/host@realm": "kafkasecret"} {
		c := connect(user, password)
		path, err := c.Create(ctx, "/x-", nil, zk.PersistentSequential, zk.AuthACL(zk.PermAll))
		require.NoError(t, err)
		acl, _, err := c.ACL(ctx, path)
		require.NoError(t, err)
		require.Equal(t, []zk.ACL{zk.SASLACL(zk.PermAll, user)}, acl)
		for other, want := range map[string]error{"root": nil, "super": nil, "": zk.ErrNoAuth} {
			o := connect(other, other+"secret")
			require.NoError(t, o.Sync(ctx, "/"))
			_, _, err = o.Get(ctx, path)
			require.ErrorIs(t, err, want)
		}
	}
	for _, login := range []zk.SASLLogin{{User: "bob", Password: "guess"}, {User: "eve", Password: "bobsecret"}} {
		_, err := zk.Connect(ctx, zk.ClientConfig{Servers: tg.Servers, SASL: &login})
		require.ErrorIs(t, err, zk.ErrAuthFailed)
	}
}

func saslByZkCli(t testing.TB, tg *harness.DiffTarget) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "java", "-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Djava.security.auth.login.config="+harness.JAASFile(t),
		"-Dzookeeper.fips-mode=false", // or it does not do DIGEST-MD5
		"-cp", filepath.Join(harness.MavenJars(t, "zookeeper-3.9.5", harness.ZookeeperPOM), "*"), "org.apache.zookeeper.ZooKeeperMain", "-server", strings.Join(tg.Servers, ","))
	cmd.Stdin = strings.NewReader("whoami\ncreate /cli x auth::cdrwa\ngetAcl /cli\nget /cli\nquit\n")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	_, text, _ := strings.Cut(string(out), "Welcome to ZooKeeper!")
	return strings.ReplaceAll(harness.CLINormal(text), "\nip: 127.0.0.1\n", "\n") // its place is a hash table's
}
