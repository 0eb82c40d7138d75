//go:build integration

package mqttcli

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/mqtt"
)

func TestChangedFileAppliesWithoutARestart(t *testing.T) {
	other, err := newHash("other", 1)
	require.NoError(t, err)
	const ann, bob, rules = "user ann " + secretHash + "\n", "user bob " + secretHash + "\n", "allow * both a\nallow ann both b\n"

	for name, c := range map[string]struct{ text, admitted, publishing, disconnected, logged string }{
		"user removed":        {ann + rules, "ann", "ann", "bob", "again"},
		"its rule is left":    {bob + rules, "bob", "bob", "ann", "will not start"},
		"all users removed":   {"allow * both a\n", "", "", "annbob", "again"},
		"all rules removed":   {ann + bob, "annbob", "", "annbob", "will not start"},
		"password changed":    {"user bob " + other.String() + "\n" + ann + rules, "ann", "annbob", "bob", "again"},
		"rule removed":        {ann + bob + "allow * both a\n", "annbob", "annbob", "ann", "again"},
		"rule added":          {ann + bob + rules + "allow * both c\n", "annbob", "annbob", "", "again"},
		"limit changed":       {ann + bob + rules + "sessions-max 5\n", "annbob", "annbob", "", "needs a restart"},
		"mistake in the file": {ann + "alow\n", "annbob", "annbob", "", "line 2"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				path := filepath.Join(t.TempDir(), "mqtt.conf")
				require.NoError(t, os.WriteFile(path, []byte(ann+bob+rules), 0o600))
				var log bytes.Buffer
				source, err := Load(path, slog.New(slog.NewTextHandler(&log, nil)))
				require.NoError(t, err)
				cfg, disconnected := source.Config(), ""

				time.AfterFunc(3500*time.Millisecond, func() { require.NoError(t, os.WriteFile(path, []byte(c.text), 0o600)) })
				ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
				defer cancel()
				source.Watch(ctx, func(match func(mqtt.ClientInfo) bool) {
					disconnected += usersWho(func(user string) bool { return match(mqtt.ClientInfo{User: user}) })
				})

				require.Equal(t, c.disconnected, disconnected)
				require.Equal(t, c.admitted, usersWho(func(user string) bool {
					return cfg.Authenticate(t.Context(), &mqtt.Login{User: user, Password: []byte("secret")}) == nil
				}))
				require.Equal(t, c.publishing, usersWho(func(user string) bool { return cfg.Authorize(&mqtt.ClientInfo{User: user}, mqtt.Publish, "a") }))
				require.Contains(t, log.String(), c.logged)
			})
		})
	}
}

func usersWho(holds func(user string) bool) string {
	return strings.Join(slices.DeleteFunc([]string{"ann", "bob"}, func(user string) bool { return !holds(user) }), "")
}

func TestRemovingTheLastConnectRuleFreesNoID(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mqtt.conf")
	require.NoError(t, os.WriteFile(path, []byte(sample+"allow ann connect lamp\n"), 0o600))
	source, err := Load(path, slog.New(slog.DiscardHandler))
	require.NoError(t, err)

	require.NoError(t, source.apply(sample, func(func(mqtt.ClientInfo) bool) {}))
	require.ErrorIs(t, source.authenticate(t.Context(), &mqtt.Login{ClientID: "door", User: "ann", Password: []byte("secret")}), errClientID)
}
