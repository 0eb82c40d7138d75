package goid

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCurrent(t *testing.T) {
	other := make(chan uint64)
	go func() { other <- Current() }()
	require.NotContains(t, []uint64{0, Current()}, <-other)
}

func FuzzParse(f *testing.F) {
	f.Add(uint64(17), "[running]:\ncreated by main.main in goroutine 1")
	f.Fuzz(func(t *testing.T, id uint64, rest string) {
		Parse([]byte(rest))
		require.Equal(t, id, Parse(fmt.Appendf(nil, "goroutine %d %s", id, rest)))
	})
}
