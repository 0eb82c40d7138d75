// Package linked tests what the linker keeps of this module in a program that uses only a client.
package linked
