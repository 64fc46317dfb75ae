// Run a program with slower syncs: slowsync DELAY PROGRAM ARGUMENT...
//
// A seccomp filter reports each fsync and fdatasync to a child process, which lets it continue after the delay.
// This also works for static programs, costs nothing for other system calls, and needs Linux 5.19 but not root.
package main

import (
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"coterie/benchmarks/load"

	"golang.org/x/sys/unix"
)

const concurrentSyncsMax = 8

// The filter belongs to a thread, so that thread must also start the program.
func init() { runtime.LockOSThread() }

// installFilter returns the file that receives the notifications.
func installFilter() *os.File {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // The number of the system call.
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV |
		unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
	load.Check(unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
	descriptor, _, failure := unix.Syscall(
		unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if failure != 0 {
		load.Check(os.NewSyscallError("seccomp", failure))
	}
	return os.NewFile(descriptor, "notifications")
}

// delaySyncs handles the notifications on standard input, one at a time.
func delaySyncs(delay time.Duration) {
	for {
		var notification [10]uint64 // A struct seccomp_notif, which starts with its id.
		_, _, failure := unix.Syscall(
			unix.SYS_IOCTL, 0, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&notification)))
		if failure != 0 {
			continue // A signal has interrupted this call or the sync.
		}
		for left := unix.NsecToTimespec(int64(delay)); unix.Nanosleep(&left, &left) != nil; {
		}
		response := struct {
			id, value    uint64
			errno, flags uint32
		}{id: notification[0], flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
		unix.Syscall(unix.SYS_IOCTL, 0, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&response)))
	}
}

func main() {
	delay, command := load.Must(time.ParseDuration(os.Args[1])), os.Args[2:]
	if len(command) == 0 { // The child.
		// Otherwise, a goroutine that returns from a system call could have to wait for the others.
		runtime.GOMAXPROCS(concurrentSyncsMax + 1)
		for range concurrentSyncsMax {
			go delaySyncs(delay)
		}
		select {}
	}
	child := exec.Command("/proc/self/exe", os.Args[1])
	child.Stdin = installFilter()
	child.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	load.Check(child.Start())
	load.Check(unix.Exec(load.Must(exec.LookPath(command[0])), command, os.Environ()))
}
