package address

import (
	"log/slog"
	"math/rand/v2"
	"net/url"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/secret"
)

func TestForms(t *testing.T) {
	for text, want := range map[string]Address{
		"mem:":                         {},
		"\ufeffMEM://\r\n":             {},
		"mem:?retention=10m":           {Retention: 10 * time.Minute},
		"file:data?retention=720h":     {Dir: "data", Retention: 720 * time.Hour},
		"file:data":                    {Dir: "data"},
		"file:/a b/100%":               {Dir: "/a b/100%"},
		"file:///a%20b":                {Dir: "/a b"},
		"kafka://a:1, [::1]:2,c/":      {Seeds: []string{"a:1", "[::1]:2", "c"}},
		"kafka://a?tls=true":           {Seeds: []string{"a"}, TLS: true},
		"kafka://a?retry-topics=1":     {Seeds: []string{"a"}, RetryTopics: true},
		"kafka://a?retry-topics=false": {Seeds: []string{"a"}, DisableRetryTopics: true},
		"kafka://a?ca=x":               {Seeds: []string{"a"}, TLS: true, CA: "x"},
		"kafka://a?cert=x&key=y":       {Seeds: []string{"a"}, TLS: true, Cert: "x", Key: "y"},
		"kafka://u:p@/+:,#%3F@a":       {Seeds: []string{"a"}, User: "u", Password: "p@/+:,#?"},
		"kafka://u:p@a?sasl=plain":     {Seeds: []string{"a"}, User: "u", Password: "p", Mechanism: "PLAIN"},
	} {
		got, err := MQ.Parse(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
}

func TestErrorsShowTheFormsAndNoPassword(t *testing.T) {
	for text, want := range map[string]string{
		"":                                    "empty",
		"host:9092":                           `"host:9092" has no known form`,
		"kafka:9092":                          `"kafka:9092" has no known form`,
		"./data":                              `"./data" has no known form`,
		"mem":                                 `"mem" has no known form`,
		"amqp://u:hunter2@a":                  `"amqp://" has no known form`,
		"u:hunter2@a:9092":                    "no known form",
		"u:1hunter2":                          "no known form",
		"mem:name":                            "nothing may follow",
		"mem:?retention=10":                   "such as 30s",
		"mem:?retention=-1h":                  "a second or more",
		"mem:?password=hunter2":               "the only option",
		"file:":                               "directory is missing",
		"file:data?retention=1":               "such as 30s",
		"node:data?retention=1h&retention=2h": "exactly one value",
		"file:~/data":                         "$HOME",
		"file://u:hunter2@a/data":             "would name a host",
		"file:data?password=hunter2":          "no options",
		"kafka://":                            "broker 1",
		"kafka://a,b/topic":                   "broker 2",
		"kafka://u:hunter2":                   "broker 1",
		"kafka://hunter2@a":                   "a user and a password",
		"kafka://u:?hunter2@a":                "%3F",
		"kafka://u:%hunter2@a":                "%25",
		"kafka://a?password=hunter2":          `"password" is none of`,
		"kafka://a?tls":                       "neither true nor false",
		"kafka://a?retry-topics=on":           "neither true nor false",
		"kafka://a?tls=1&tls=0":               "exactly one value",
		"kafka://a?tls=false&ca=x":            "contradicts",
		"kafka://a?key=x":                     `needs "cert"`,
		"kafka://a?sasl=PLAIN":                "needs a login",
		"kafka://u:p@a?sasl=u:hunter2":        "none of PLAIN",
	} {
		_, err := MQ.Parse(text)
		require.ErrorContains(t, err, want, text)
		require.ErrorContains(t, err, MQ.forms, text)
		require.NotContains(t, err.Error(), "hunter2", text)
	}
}

// checkPassword demands that an escaped password arrives unchanged, and that an unescaped one stays out of errors.
func checkPassword(t *testing.T, before, after string) {
	password := before + "hunter2" + after
	a, err := MQ.Parse("kafka://" + url.UserPassword("u", password).String() + "@a")
	require.NoError(t, err)
	require.Equal(t, Address{Seeds: []string{"a"}, User: "u", Password: password}, a)

	for _, scheme := range []string{"kafka://", "kafka:", "kafak://", ""} {
		a, err := MQ.Parse(scheme + "u:" + password + "@a")
		if err != nil {
			require.NotContains(t, err.Error(), "hunter2")
		} else {
			require.Equal(t, []string{"a"}, a.Seeds)
		}
	}
}

// checkSetting demands that a setting's escaped value arrives unchanged, and changes nothing else in the address.
func checkSetting(t *testing.T, value string) {
	value = "x" + value
	option := "broker.rack=" + url.QueryEscape(value)
	if secret.AppearsIn(option) {
		return
	}
	for plain, with := range map[string]string{
		"mem:?retention=1m":                  "mem:?retention=1m&" + option,
		"file:a.b":                           "file:a.b ?" + option + "&",
		"node:d?hosts=a.b,c&secret-file=s.t": "node:d?hosts=a.b,c&" + option + "&secret-file=s.t",
	} {
		want, err := MQ.Parse(plain)
		require.NoError(t, err)
		want.Settings = map[string]string{"broker.rack": value}
		got, err := MQ.Parse(with)
		require.NoError(t, err)
		require.Equal(t, want, got)
		_, err = ZK.Parse(with)
		require.Error(t, err)
	}
}

func TestAnyPasswordOrSetting(t *testing.T) {
	const alphabet = "@:/?#%&=,;[] +a1\n"
	random := rand.New(rand.NewPCG(1, 1))
	draw := func() string {
		text := make([]byte, random.IntN(5))
		for i := range text {
			text[i] = alphabet[random.IntN(len(alphabet))]
		}
		return string(text)
	}
	for range 2000 {
		checkPassword(t, draw(), draw())
		checkSetting(t, draw())
	}
}

func FuzzParse(f *testing.F) {
	f.Add("kafka://u:p@a:1,b?tls=true", "@")
	f.Add("file:///a%20b", "?")
	f.Add("node:data?num.partitions=3&port=1", "&")
	f.Fuzz(func(t *testing.T, text, more string) {
		if _, err := MQ.Parse(text); err != nil {
			require.ErrorContains(t, err, MQ.forms)
		}
		checkPassword(t, text, more)
		checkSetting(t, more)
	})
}

func TestHostsInPlaceOfTheDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	check := func(text string) error {
		a, err := MQ.Parse(text)
		require.NoError(t, err)
		return a.CheckSpelling(slog.New(slog.DiscardHandler))
	}
	for _, hosts := range []string{"a:9092,b:9092,c:9092", "a,b,c", "a, -, 10.0.0.3:1:2:3", "[::1]:9092,[::1]:9093,", "localhost:9092"} {
		require.ErrorContains(t, check("node:"+hosts), "write node:DIR?hosts="+hosts)
	}
	for _, text := range []string{"node:data", "node:data.v2", "node:./a,b", "node:/var/a:9092", "file:a,b"} {
		require.NoError(t, check(text))
	}

	if runtime.GOOS != "windows" { // whose names have no colons
		require.NoError(t, os.MkdirAll("a:9092,b:9092/mq-1", 0o700))
		require.NoError(t, check("node:a:9092,b:9092"), "the directory has data")
	}
}

func TestSlipsBeforeTheOptions(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows allows few of these names")
	}
	for _, separator := range []string{`\?`, "%3F", "%3f", "#", ":"} {
		for _, form := range []string{"file:data?num.partitions=3", "node:data?port=9093", "node:data?num.partitions=3&secret-file=/run/secret"} {
			t.Chdir(t.TempDir())
			text := strings.Replace(form, "?", separator, 1)
			a, err := MQ.Parse(text)
			if err != nil {
				require.ErrorContains(t, err, "write ?", text)
				require.Contains(t, text, "node:")
				continue
			}
			require.ErrorContains(t, a.CheckSpelling(slog.New(slog.DiscardHandler)), "looks mistyped", text)
			require.NoError(t, os.MkdirAll(a.Dir+"/mq-1", 0o700))
			require.NoError(t, a.CheckSpelling(slog.New(slog.DiscardHandler)), "%s has data", text)
		}
	}
}

func TestFoldedOptions(t *testing.T) {
	for _, text := range []string{"file:data? num.partitions=3& log.retention.hours=48", "node:data? hosts=a,b,c& secret-file=s", "kafka://a:1? tls=true"} {
		want, err := MQ.Parse(strings.ReplaceAll(text, " ", ""))
		require.NoError(t, err)
		got, err := MQ.Parse(text)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}
