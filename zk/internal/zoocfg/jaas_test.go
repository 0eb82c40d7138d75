package zoocfg

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/platform"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

const jaasServers = `/* who may log in */
Server {
    org.apache.zookeeper.server.auth.DigestLoginModule REQUIRED // the only one
    user_super="adminsecret" user_bob="b\"o\\b\u\101\7z;}" /* ; */ user_a-b.c=plain
    debug=true;
    "org.apache.zookeeper.server.auth.DigestLoginModule" optional "user_per@realm"="";
};
"Client" {
    org.apache.zookeeper.server.auth.DigestLoginModule required
    username="bob"
    password="bobsecret";
};
Krb {
    com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true;
};
Empty {
};
`

func writeFile(t testing.TB, name, text string) string {
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestJAAS(t *testing.T) {
	path := writeFile(t, "jaas.conf", jaasServers)
	j, err := loadJAAS(path)
	require.NoError(t, err)
	users, err := j.users("Server")
	require.NoError(t, err)
	require.Equal(t, map[string]string{"super": "adminsecret", "bob": "b\"o\\buA\az;}", "a-b.c": "plain", "per@realm": ""}, users)
	user, password, err := Login(path, "Client")
	require.NoError(t, err)
	require.Equal(t, []string{"bob", "bobsecret"}, []string{user, password})
	for section, want := range map[string]string{
		"Krb":    "jaas.conf:14: section Krb: com.sun.security.auth.module.Krb5LoginModule is not supported",
		"Server": "jaas.conf:3: section Server: username is not set",
		"Other":  "there is no section Other", "Empty": "there is no section Empty",
	} {
		_, _, err := Login(path, section)
		require.ErrorContains(t, err, want)
	}
	_, _, err = Login(filepath.Join(t.TempDir(), "none"), "Client")
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestJAASWithThePlainModule(t *testing.T) {
	path := writeFile(t, "jaas.conf", strings.ReplaceAll(jaasServers, digestLoginModule, "org.apache.kafka.common.security.plain.PlainLoginModule"))
	j, err := loadJAAS(path)
	require.NoError(t, err)
	users, err := j.users("Server")
	require.NoError(t, err)
	require.Equal(t, "adminsecret", users["super"])
	_, password, err := Login(path, "Client")
	require.NoError(t, err)
	require.Equal(t, "bobsecret", password)
}

// An error in a JAAS file names its line, and omits anything that may be a password.
func TestJAASErrors(t *testing.T) {
	_, err := loadJAAS(writeFile(t, "jaas.conf", "Server {\n a.B required x=\"hunter2\n;"))
	require.ErrorContains(t, err, "jaas.conf:2: an unterminated quote")
	require.NotContains(t, err.Error(), "hunter2")
	_, err = loadJAAS(writeFile(t, "jaas.conf", strings.Repeat(" ", configBytesMax+1)))
	require.ErrorContains(t, err, "more than")
}

func configWith(t testing.TB, text string) (*FileConfig, servercfg.Config, error) {
	text = platform.EscapePaths(text)
	f, err := Parse("zoo.cfg", strings.NewReader("dataDir=/d\nclientPort=2181\nclientPortAddress=127.0.0.1\n"+text))
	if err != nil {
		return nil, servercfg.Config{}, err
	}
	c, err := f.ServerConfig()
	return f, c, err
}

// A zoo.cfg and the system properties that a team runs Apache ZooKeeper with.
func TestSASLConfig(t *testing.T) {
	jaas := writeFile(t, "jaas.conf", jaasServers)
	f, c, err := configWith(t, "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\njaasLoginRenew=3600000\nrequireClientAuthScheme=sasl\n"+
		"java.security.auth.login.config="+jaas+"\nzookeeper.superUser=bob\nsuperUser.1=per@realm\nallowSaslFailedClients=true\n"+
		"zookeeper.SASLAuthenticationProvider.superPassword=other\nzookeeper.sessionRequireClientSASLAuth=true\nenforce.auth.schemes=digest\n")
	require.NoError(t, err)
	require.Len(t, c.SASLUsers, 4)
	require.Equal(t, "other", c.SASLUsers["super"])
	require.ElementsMatch(t, []string{"bob", "per@realm"}, c.SASLSuperUsers)
	require.True(t, c.SASLFailedClients)
	require.Equal(t, []string{"sasl"}, c.RequireAuth)
	require.Len(t, f.Warnings, 1, "%v", f.Warnings)
	require.Contains(t, f.Warnings[0], "requireClientAuthScheme")
	require.Equal(t, jaas, f.Properties["java.security.auth.login.config"])
	require.Equal(t, "bob", f.Properties["zookeeper.superUser"])

	_, c, err = configWith(t, "zookeeper.enforce.auth.enabled=true\nenforce.auth.schemes= digest , x509\n")
	require.NoError(t, err)
	require.Equal(t, []string{"digest", "x509"}, c.RequireAuth)
	require.Nil(t, c.SASLUsers)
	_, c, err = configWith(t, "enforce.auth.schemes=digest\n")
	require.NoError(t, err)
	require.Nil(t, c.RequireAuth, "not enabled")

	for text, want := range map[string]string{
		"java.security.auth.login.config=" + writeFile(t, "j", "QuorumServer { a.B required; }; QuorumLearner {};"): "section QuorumServer (a.B) is not used|has no section Server",
		"java.security.auth.login.config=" + writeFile(t, "j", "Server { "+digestLoginModule+" required; };"):       "section Server has no user_NAME",
		"authProvider.sasl=com.example.Mine": "authProvider.sasl: vivarium has no Mine",
	} {
		f, c, err := configWith(t, text)
		require.NoError(t, err)
		require.Empty(t, c.SASLUsers)
		for w := range strings.SplitSeq(want, "|") {
			require.Contains(t, strings.Join(f.Warnings, "\n"), w)
		}
	}
}

func TestSASLConfigFileErrors(t *testing.T) {
	jaas := "java.security.auth.login.config=" + writeFile(t, "jaas.conf", jaasServers) + "\n"
	for text, want := range map[string]string{
		"java.security.auth.login.config=/nowhere/jaas.conf":                   "zk: zoo.cfg:4: java.security.auth.login.config: open /nowhere/jaas.conf",
		jaas + "zookeeper.sasl.serverconfig=Other":                             "zk: zoo.cfg:5: zookeeper.sasl.serverconfig: ",
		jaas + "sasl.serverconfig=Krb":                                         "jaas.conf:14: section Krb: com.sun.security.auth.module.Krb5LoginModule is not supported",
		"sasl.serverconfig=Server":                                             "zoo.cfg:4: sasl.serverconfig: is set, but java.security.auth.login.config is not",
		"sessionRequireClientSASLAuth=true":                                    "zoo.cfg:4: sessionRequireClientSASLAuth: sasl, but there are no SASL users",
		"sessionRequireClientSASLAuth=maybe":                                   "zoo.cfg:4: sessionRequireClientSASLAuth: ",
		"enforce.auth.enabled=true":                                            "zoo.cfg:4: enforce.auth.enabled: is true, but enforce.auth.schemes is not set",
		"enforce.auth.enabled=true\nzookeeper.enforce.auth.schemes=digest,gss": `zoo.cfg:5: zookeeper.enforce.auth.schemes: the scheme "gss" is not known`,
		"letAnySaslUserDoX=any":                                                "zoo.cfg:4: letAnySaslUserDoX: is not supported",
		"quorum.auth.enableSasl=true":                                          "zoo.cfg:4: quorum.auth.enableSasl: true is not supported: the sections QuorumServer",
		"allowSaslFailedClients=1":                                             "zoo.cfg:4: allowSaslFailedClients: ",
		"java.security.auth.login.config=" + writeFile(t, "j", "Server { a.B"): "j:1: expected required",
		"java.security.auth.login.config=" + writeFile(t, "j", "Server { "+digestLoginModule+" required user_=x; };"):          "section Server: user_: a SASL user without a name",
		"java.security.auth.login.config=" + writeFile(t, "j", "Server { "+digestLoginModule+" required user_a=\"${pw}\"; };"): "user_a: properties of Java",
	} {
		_, _, err := configWith(t, text)
		require.ErrorContains(t, err, want, text)
		_, inFile := errors.AsType[*Error](err)
		require.True(t, inFile, text)
	}
}
