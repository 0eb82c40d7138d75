package quota

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMostSpecificQuotaHolds(t *testing.T) {
	order := []string{
		"users/u/clients/c", "users/u/clients/<default>", "users/u", "users/<default>/clients/c", "users/<default>/clients/<default>", "users/<default>",
		"clients/c", "clients/<default>",
	}
	var table *Table
	require.Nil(t, table.With(Entity{User: Named("x")}, map[string]string{"SCRAM-SHA-256": "x", "producer_byte_rate": "NaN"}))
	for n := len(order); n > 0; n-- {
		e, ok := ParsePath("/config/" + order[n-1])
		require.True(t, ok)
		table = table.With(e, map[string]string{"producer_byte_rate": strconv.Itoa(n)})
		limit, sharers, _ := table.Find(Produce, "u", "c")
		require.EqualValues(t, n, limit)
		require.Equal(t, e.User.Given, sharers.User == Named("u"))
		require.Equal(t, e.Client.Given, sharers.Client == Named("c"))
	}
	_, _, ok := table.Find(Fetch, "u", "c")
	require.False(t, ok)
}

func TestNamesAreEncodedAsInKafka(t *testing.T) {
	require.Equal(t, "/config/users/CN%3Da%20b%2C%2A%7E%2B%C3%BC-_./clients/%3Cdefault%3E", Entity{User: Named("CN=a b,*~+ü-_."), Client: Named("<default>")}.Path())
}

func FuzzPath(f *testing.F) {
	f.Add("a/clients/b", "<default>")
	f.Add("clients", "::1%3A")
	f.Fuzz(func(t *testing.T, a, b string) {
		for _, e := range []Entity{{User: Named(a), Client: Named(b)}, {User: Named(a)}, {Client: Named(b)}, {IP: Named(b)}} {
			back, ok := ParsePath(e.Path())
			require.True(t, ok)
			require.Equal(t, e, back)
		}
	})
}

func TestAddressInTwoSpellings(t *testing.T) {
	var table *Table
	set := func(address, rate string) float64 {
		table = table.With(Entity{IP: Named(address)}, map[string]string{"connection_creation_rate": rate})
		limit, _ := table.ConnectionRate("::1")
		return limit
	}
	require.EqualValues(t, 5, set("0:0:0:0:0:0:0:1", "5"))
	require.EqualValues(t, 5, set("::1", "9"))
	require.EqualValues(t, 7, set("0:0:0:0:0:0:0:1", "7"))
	require.EqualValues(t, 9, set("0:0:0:0:0:0:0:1", ""))
	require.Nil(t, table.With(Entity{IP: Named("::1")}, nil))
}
