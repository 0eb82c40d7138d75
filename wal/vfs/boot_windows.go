package vfs

import (
	"fmt"
	"syscall"
	"unsafe"
)

var (
	querySystemInformation = syscall.NewLazyDLL("ntdll.dll").NewProc("NtQuerySystemInformation")
	readProcessMemory      = syscall.NewLazyDLL("kernel32.dll").NewProc("ReadProcessMemory")
)

// bootID returns the number and the time of the boot, or "" unless both are known. The number alone would repeat on
// another machine, or after a virtual machine was reverted. The time alone could repeat on a machine without a clock.
func bootID() string {
	number, hasNumber := bootNumber()
	began, hasTime := bootTime()
	if !hasNumber || !hasTime {
		return ""
	}
	return fmt.Sprintf("%d-%x", number, began)
}

// bootNumber returns KUSER_SHARED_DATA.BootId, which the loader increments at each boot. The kernel maps that structure
// into every process at the same address.
func bootNumber() (number uint32, ok bool) {
	const address = 0x7ffe0000 + 0x2c4
	self, err := syscall.GetCurrentProcess()
	if err != nil {
		return 0, false
	}
	done, _, _ := readProcessMemory.Call(uintptr(self), address, uintptr(unsafe.Pointer(&number)), unsafe.Sizeof(number), 0)
	return number, done != 0
}

// bootTime returns what the clock showed at the boot, in units of 100 ns. The kernel adds each later step of the clock
// both to the boot time and to its bias.
func bootTime() (ticks int64, ok bool) {
	if querySystemInformation.Find() != nil {
		return 0, false
	}

	const systemTimeOfDayInformation = 3
	var info struct {
		bootTime     int64
		_            [3]int64
		bootTimeBias int64
		_            int64
	}
	status, _, _ := querySystemInformation.Call(systemTimeOfDayInformation, uintptr(unsafe.Pointer(&info)), unsafe.Sizeof(info), 0)
	return info.bootTime - info.bootTimeBias, uint32(status) == 0 && info.bootTime != 0
}
