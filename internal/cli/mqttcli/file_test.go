//go:build integration

package mqttcli

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// secretHash is what mosquitto_passwd made of the password "secret".
const secretHash = "$7$101$oDjKOLdeyRRgLSYJ$JgcO95h+8QelWNyxJGNNrlWxNIyfUJv3LzJx1GAl/W7FZ8D7qLtJWns+n0FkRg2NPftoaMncLNMkpS3hpZWcWA=="

const sample = `# A plant
route rooms/+/temperature temperatures
route "big hall/#" hall

user ann ` + secretHash + `
user "Jörg B" ` + secretHash + ` # the caretaker
allow ann both #
allow * publish devices/{user}/{client}/#
`

func loadText(t *testing.T, dir, text string) (mqtt.Config, error) {
	path := filepath.Join(dir, "mqtt.conf")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	source, err := Load(path, slog.New(slog.DiscardHandler))
	if err != nil {
		return mqtt.Config{}, err
	}
	return source.Config(), nil
}

func TestFileAsPeopleSaveIt(t *testing.T) {
	wide, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune("\ufeff"+sample)))
	for name, text := range map[string]string{
		"plain": sample, "UTF-16": string(wide), "mark": "\ufeff" + sample, "unended": strings.TrimSpace(sample), "copy": sample + "\x1a",
		"CRLF": strings.ReplaceAll(sample, "\n", "\r\n"), "CR": strings.ReplaceAll(sample, "\n", "\r"),
		"indented": strings.ReplaceAll(sample, "\n", " \t\n\n\t "), "Latin-1 comment": "# caf\xe9\n" + sample,
		"blanks":   strings.NewReplacer("route ", "route\u00a0", "ann ", "ann\t \t").Replace(sample),
		"capitals": strings.NewReplacer("route", "ROUTE", "allow", "Allow", "both", "Both").Replace(sample),
		"quotes":   strings.NewReplacer(`"`, `'`, "both #", `both "#" # all, "even this`).Replace(sample),
	} {
		cfg, err := loadText(t, t.TempDir(), text)
		require.NoError(t, err, name)
		require.Equal(t, []mqtt.Route{{Filter: "rooms/+/temperature", Topic: "temperatures"}, {Filter: "big hall/#", Topic: "hall"}}, cfg.Routes, name)
		require.NoError(t, cfg.Authenticate(t.Context(), &mqtt.Login{User: "Jörg B", Password: []byte("secret")}), name)
		require.True(t, cfg.Authorize(&mqtt.ClientInfo{User: "ann"}, mqtt.Subscribe, "#"), name)
		require.True(t, cfg.Authorize(&mqtt.ClientInfo{User: "Jörg B", ID: "7"}, mqtt.Publish, "devices/Jörg B/7"), name)
		require.False(t, cfg.Authorize(&mqtt.ClientInfo{User: "Jörg B", ID: "7"}, mqtt.Subscribe, "devices/Jörg B/7"), name)
	}
}

func TestErrorsNameTheLine(t *testing.T) {
	for line, want := range map[string]string{
		"alow ann both a":                     "did you mean allow",
		"memory-bytes-max 2000000":            "32 times PacketBytesMax",
		"user-memory-bytes-max 9999":          "UserMemoryBytesMax is 9999",
		"bob:hunter2":                         "a line begins with",
		"user bob hunter2":                    "not a hash",
		"user bob " + secretHash[:60]:         "cut off",
		"user bob $7$9999999$AA==$AA==":       "iterations",
		"user ann " + secretHash:              "line 5 has user ann already",
		"user * " + secretHash:                "cannot be a user's name",
		"user J\xf6rg " + secretHash:          "save the file as UTF-8",
		"user bob\u200b " + secretHash:        "U+200B",
		"allow bob both a":                    `there is no user "bob"`,
		"allow ann read a":                    "none of publish, subscribe",
		"allow ann both":                      "write allow USER",
		"allow ann both # fill in the filter": "write allow USER",
		"allow ann both a b":                  "write allow USER",
		"allow ann both a/ #":                 "stands alone",
		"allow ann both a#":                   `"a#"`,
		"allow ann both a/*":                  "the wildcards are",
		"allow ann both a/%u":                 "the placeholders are",
		"allow ann both a-{user}":             "whole level",
		"allow ann both $share/g/a":           "leave out $share",
		`allow ann both "a`:                   "not closed",
		`allow ann both "a"b`:                 "a space is missing",
		"allow ann both “a”":                  "typographic",
		"route rooms/1/temperature other":     "line 2 comes first",
		"route a/{user} t":                    "no placeholders",
		"route a/#/b t":                       "a/#/b",
		"route a t/u":                         "t/u",
		"sessions-max 1,000":                  "digits alone",
		"sessions-max 0":                      "above 0",
		"in-flight-max 1001":                  "1 to 1000",
		"keep-alive-max 60":                   "such as 90s",
		"tls-cert missing.pem":                "missing.pem",
		"tls-cert = a.pem":                    "write tls-cert FILE",
		"tls-ca ca.pem":                       "it needs tls-cert",
		"tls-key a\x00":                       "NUL",
	} {
		_, err := loadText(t, t.TempDir(), sample+line)
		require.ErrorContains(t, err, "mqtt.conf:9: ", line)
		require.ErrorContains(t, err, want, line)
		require.NotContains(t, err.Error(), "hunter2")
	}
	for text, want := range map[string]string{
		"# nothing\n":            "mqtt.conf: the file has no settings",
		"user ann " + secretHash: "mqtt.conf: no rule lets",
		"allow * both a/{user}":  "mqtt.conf:1: allow: this rule needs a login",
		"allow * connect a":      "mqtt.conf:1: allow: this rule needs a login",
		"tls-cert a\ntls-cert b": "mqtt.conf:2: tls-cert: line 1 has tls-cert already",
	} {
		_, err := loadText(t, t.TempDir(), text)
		require.ErrorContains(t, err, want)
	}
}

func TestLimits(t *testing.T) {
	cfg, err := loadText(t, t.TempDir(), "packet-bytes-max 2048\nconnections-max 2\nsessions-max 3\nsubscriptions-max 4\n"+
		"shared-subscriptions-max 5\nin-flight-max 6\nretained-bytes-max 7\nsession-expiry-max 8h\nkeep-alive-max 9s")
	require.NoError(t, err)
	require.Equal(t, mqtt.Config{
		PacketBytesMax: 2048, ConnectionsMax: 2, SessionsMax: 3, SubscriptionsMax: 4, SharedSubscriptionsMax: 5, InFlightMax: 6,
		RetainedBytesMax: 7, SessionExpiryMax: 8 * time.Hour, KeepAliveMax: 9 * time.Second,
	}, cfg)
}

func TestLogins(t *testing.T) {
	cfg, err := loadText(t, t.TempDir(), sample+"allow * connect {user}/+\nallow ann connect #")
	require.NoError(t, err)
	login := func(id, user, password string) error {
		return cfg.Authenticate(t.Context(), &mqtt.Login{ClientID: id, User: user, Password: []byte(password)})
	}
	require.NoError(t, login("any/id", "ann", "secret"))
	require.NoError(t, login("Jörg B/1", "Jörg B", "secret"))
	require.ErrorIs(t, login("ann/1", "Jörg B", "secret"), errClientID)
	for _, wrong := range [][2]string{{"ann", "Secret"}, {"ann", ""}, {"ann", secretHash}, {"Ann", "secret"}, {"", ""}, {"*", "secret"}} {
		require.ErrorIs(t, login("a", wrong[0], wrong[1]), errPassword, wrong)
	}

	busy := newLogins(map[string]hash{"ann": {}}, nil)
	for range cap(busy.globalSlots) {
		busy.globalSlots <- struct{}{}
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, busy.authenticate(ended, &mqtt.Login{User: "ann"}), context.Canceled)
}

func TestFloodOfWrongPasswordsDelaysOnlyItsHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, err := parseHash(secretHash)
		require.NoError(t, err)
		l := newLogins(map[string]hash{"ann": h}, nil)
		l.globalSlots = make(chan struct{}, 1)
		l.globalSlots <- struct{}{}
		results := make(chan error, 11)
		login := func(address, password string) {
			go func() {
				results <- l.authenticate(t.Context(), &mqtt.Login{User: "ann", Password: []byte(password), Address: address})
			}()
			synctest.Wait()
		}
		for port := range 10 {
			login(fmt.Sprint("flood:", port), "wrong")
		}
		login("device:1", "secret")
		go func() { l.globalSlots <- struct{}{} }() // stops the hashing right after the device's turn
		synctest.Wait()
		<-l.globalSlots
		synctest.Wait()
		checked := len(results)
		<-l.globalSlots
		synctest.Wait()
		require.Equal(t, 2, checked)
		require.Len(t, results, 11)
		require.Empty(t, l.hosts)
		require.ElementsMatch(t, []error{errPassword, nil}, []error{<-results, <-results})
	})
}

// TLS alone is no login, and a name that a client claims does not replace its certificate.
func TestCertificatesBesideTheFile(t *testing.T) {
	dir := t.TempDir()
	testcert.New(dir).Issue("gateway", "127.0.0.1")
	cfg, err := loadText(t, dir, "tls-cert gateway.pem")
	require.NoError(t, err)
	require.True(t, cfg.TLS != nil && cfg.Authenticate == nil && cfg.Authorize == nil)
	cfg, err = loadText(t, dir, "tls-cert gateway.pem\ntls-ca ca.pem\nallow ann both #")
	require.NoError(t, err)
	require.ErrorIs(t, cfg.Authenticate(t.Context(), &mqtt.Login{User: "ann"}), errCertificate)
}

func TestPlaceholdersAreOneLiteralLevel(t *testing.T) {
	for _, c := range []struct {
		rule, client, asked string
		want                bool
	}{
		{"d/{client}/#", "a", "d/a/+/#", true},
		{"d/{client}/#", "a", "d/+/x", false},
		{"d/{client}/#", "+", "d/+/x", false},
		{"d/{client}/#", "+", "d/a/x", false},
		{"d/{client}", "#", "d/#", false},
		{"d/{client}/#", "a/b", "d/a/b", false},
		{"d/{client}/#", "", "d//x", false},
		{"d/{client}", "{user}", "d/ann", false},
		{"{client}/#", "$internal", "$internal/x", false},
		{"$internal/{user}", "", "$internal/ann", true},
	} {
		r, err := parseRule("both", c.rule)
		require.NoError(t, err)
		require.Equal(t, c.want, r.covers(c.asked, subject{"ann", c.client}), "%+v", c)
	}
}

// A rule covers a name exactly if it matches it, and a filter only if it matches all that the filter does.
func TestRulesAgreeWithMatching(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	draw := func(levels ...string) string {
		for {
			var chosen []string
			for range 1 + random.IntN(3) {
				chosen = append(chosen, levels[random.IntN(len(levels))])
			}
			if text := strings.Join(chosen, "/"); filter.Check(text) == nil {
				return text
			}
		}
	}
	for range 20_000 {
		allowed, asked, name := draw("a", "", "$x", "+", "#"), draw("a", "", "$x", "+", "#"), draw("a", "b", "", "$x")
		r, err := parseRule("both", allowed)
		require.NoError(t, err)
		require.True(t, r.covers(allowed, subject{}), allowed)
		require.Equal(t, filter.Match(allowed, name), r.covers(name, subject{}), "%s on %s", allowed, name)
		if r.covers(asked, subject{}) && filter.Match(asked, name) {
			require.True(t, filter.Match(allowed, name), "%s lets %s get %s", allowed, asked, name)
		}
	}
}

func TestPasswordFromAPipe(t *testing.T) {
	for text, want := range map[string]string{" a b ": " a b ", "a\r\n": "a", "\ufeffa\n\n": "a", "\xff\xfea\x00\n\x00": "a", "\n": "", "a\nb\n": ""} {
		in, out, err := os.Pipe()
		require.NoError(t, err)
		_, err = out.WriteString(text)
		require.NoError(t, errors.Join(err, out.Close()))
		got, err := awaitPassword(t.Context(), in, nil)
		require.NoError(t, in.Close())
		require.Equal(t, want, got, text)
		require.Equal(t, want == "", err != nil, text)
	}
}

// Any text gives a file or an error with its place, and any name that mqtt-user accepts is read back.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{sample, "tls-cert 'a b' # c", "allow * connect {user}/+", "#1", `o"b c`, "=", "'a"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		parsed := newFile()
		if err := parsed.parse(text); err != nil {
			at, ok := errors.AsType[*properties.Error](err)
			require.True(t, ok && at.Line <= 1+strings.Count(text, "\n"), err)
		} else {
			require.NoError(t, parsed.cfg.Validate())
		}
		if name, err := quoteName(text); err == nil {
			parsed := newFile()
			require.NoError(t, parsed.parse("allow * both #\nuser "+name+" "+secretHash))
			require.Contains(t, parsed.users, text)
		}
	})
}
