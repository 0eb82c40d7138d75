package zk

import (
	"log/slog"
	"net"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/ensemble"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/zoocfg"
)

// fill gives every exported field of a struct a value of its own, and so on inside. What is set already stays, and so
// do functions.
func fill(v reflect.Value, next *int64) {
	*next++
	switch v.Kind() {
	case reflect.Struct:
		for f, fv := range v.Fields() {
			if f.IsExported() && fv.IsZero() {
				fill(fv, next)
			}
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		fill(v.Index(0), next)
		fill(v.Index(1), next)
	case reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key, next)
		fill(value, next)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
	case reflect.String:
		v.SetString(string(rune('a' + *next)))
	case reflect.Bool:
		v.SetBool(true)
	default:
		switch {
		case v.CanInt():
			v.SetInt(*next%100 + 1)
		case v.CanUint():
			v.SetUint(uint64(*next%100 + 1))
		}
	}
}

// same checks that two values of different types say the same, and that no exported field of theirs is zero.
func same(t *testing.T, path string, a, b reflect.Value) {
	t.Helper()
	switch a.Kind() {
	case reflect.Struct:
		if at, ok := a.Interface().(time.Time); ok {
			require.Equal(t, at, b.Interface(), path)
			return
		}
		for f, av := range a.Fields() {
			if !f.IsExported() || f.Type == reflect.TypeFor[servercfg.Internal]() {
				continue
			}
			bv := b.FieldByName(f.Name)
			require.True(t, bv.IsValid(), "%s.%s is not there", path, f.Name)
			require.False(t, av.IsZero(), "%s.%s is not set", path, f.Name)
			require.False(t, bv.IsZero(), "%s.%s is not passed on", path, f.Name)
			same(t, path+"."+f.Name, av, bv)
		}
	case reflect.Slice:
		require.Equal(t, a.Len(), b.Len(), path)
		for i := range a.Len() {
			same(t, path, a.Index(i), b.Index(i))
		}
	case reflect.Map:
		require.Equal(t, a.Len(), b.Len(), path)
		for _, key := range a.MapKeys() {
			same(t, path, a.MapIndex(key), b.MapIndex(key))
		}
	case reflect.Func: // wrapped, perhaps
	case reflect.Interface, reflect.Pointer:
		require.Equal(t, a.Interface(), b.Interface(), path)
	default:
		require.True(t, a.Equal(b.Convert(a.Type())), "%s: %v, not %v", path, a, b)
	}
}

func filled[T any](v T) T {
	var next int64
	fill(reflect.ValueOf(&v).Elem(), &next)
	return v
}

func passedOn(t *testing.T, given, taken any) {
	t.Helper()
	same(t, reflect.TypeOf(given).String(), reflect.ValueOf(given), reflect.ValueOf(taken))
}

// The packages behind this one are given every field of the configurations, under its name, and what they say comes
// back whole.
func TestEveryFieldIsPassedOn(t *testing.T) {
	network := &tcpNetwork{}
	scheme := AuthScheme{
		Authenticate: func(from AuthPeer, credential []byte) ([]string, error) {
			return []string{from.Addr.String() + string(credential)}, nil
		},
		Valid: func(id string) bool { return id == "a" }, Matches: func(a, b string) bool { return a != b },
	}
	var told []Membership
	cfg := filled(Config{
		Clients: []Endpoint{filled(Endpoint{Network: network})}, Peers: network, FS: vfs.OS, Logger: slog.Default(),
		AuthSchemes: map[string]AuthScheme{"own": scheme}, OnMembership: func(m Membership) { told = append(told, m) },
		MayWrite:     func([]ID, Perm, string) bool { return true },
		SASLPassword: func(string) (string, bool) { return "", false },
	})
	inner := cfg.internal()
	passedOn(t, cfg, inner)
	back := configOf(inner)
	passedOn(t, inner, back)

	members := filled(Membership{})
	passedOn(t, members, members.internal())
	require.Equal(t, members, membershipOf(members.internal()))
	inner.OnMembership(members.internal())
	back.OnMembership(members)
	require.Equal(t, []Membership{members, members}, told)
	at := &net.TCPAddr{Port: 7}
	for _, authenticate := range []func() ([]string, error){
		func() ([]string, error) {
			return inner.AuthSchemes["own"].Authenticate(servercfg.AuthPeer{Addr: at}, []byte("x"))
		},
		func() ([]string, error) { return back.AuthSchemes["own"].Authenticate(AuthPeer{Addr: at}, []byte("x")) },
	} {
		ids, err := authenticate()
		require.NoError(t, err)
		require.Equal(t, []string{":7x"}, ids)
	}

	ensemble := filled(EnsembleConfig{
		Backup: strings.NewReader("x"), Network: network, FS: vfs.OS, Logger: slog.Default(), Server: cfg, DiskHook: func(int64, vfs.Op) error { return nil },
		Clients: func(int64) []Endpoint { return cfg.Clients },
	})
	passedOn(t, ensemble, ensemble.internal())
	passedOn(t, cfg.Clients, ensemble.internal().Clients(1))

	file, err := fileConfigOf(new(filled(zoocfg.FileConfig{Server: inner})), nil)
	require.NoError(t, err)
	passedOn(t, *file, *file.internal())
	file.read = zoocfg.FileConfig{} // so that only the copied fields are set
	passedOn(t, *file, *file.internal())
	counted := filled(stats.Stats{LastSnapshotAt: time.Unix(7, 0)})
	passedOn(t, counted, statsOf(counted))
	passedOn(t, statsOf(counted), counted)
}

// Fields that are not set stay so: nil and empty are not the same to a server.
func TestZeroConfigIsPassedOn(t *testing.T) {
	require.Equal(t, servercfg.Config{}, Config{}.internal())
	require.Equal(t, Config{}, configOf(servercfg.Config{}))
	require.Equal(t, ensemble.Config{}, EnsembleConfig{}.internal())
	require.NotNil(t, Config{Clients: []Endpoint{}}.internal().Clients)
	require.Equal(t, []ServerSpec{}, mapSlice([]membership.ServerSpec{}, serverSpecOf))
}
