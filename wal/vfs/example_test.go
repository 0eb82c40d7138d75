package vfs_test

import (
	"fmt"
	"log"
	"math/rand/v2"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A crash is a value: the disk as it may be after power was lost.
func ExampleMem_CrashClone() {
	disk := vfs.NewMem()
	if err := vfs.WriteFile(disk, "epoch", []byte("7")); err != nil {
		log.Fatal(err)
	}
	after := disk.CrashClone(rand.New(rand.NewPCG(1, 2)))
	b, err := vfs.ReadFile(after, "epoch", 16)
	fmt.Printf("%s %v\n", b, err)
	// Output:
	// 7 <nil>
}

// A full disk takes writes again once a file is removed.
func ExampleMem_SetCapacity() {
	disk := vfs.NewMem()
	disk.SetCapacity(10)
	fmt.Println(vfs.WriteFile(disk, "old", []byte("12345678")))
	fmt.Println(vfs.Exhausted(vfs.WriteFile(disk, "new", []byte("12345678"))))
	fmt.Println(disk.Remove("old"), vfs.WriteFile(disk, "new", []byte("12345678")))
	fmt.Println(vfs.Space(disk, "."))
	// Output:
	// <nil>
	// true
	// <nil> <nil>
	// 10 2 <nil>
}
