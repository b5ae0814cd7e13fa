package main

// A disk is ext4 on a loop device, whose image is one FUSE file in the memory of a child process. The
// delay is below the page cache, so it hits reads, page faults, syncs and the journal of any program alike.

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	diskBytes    = 8 << 30
	requestBytes = 256 << 10 // a longer request counts as several
	bytesPerS    = 125e6
	burst        = 50 * ms // an idle disk saves up this much of its rate
)

// The zero speed has no limits.
type speed struct {
	Read, Write time.Duration
	IOPS        int
}

var cloudDisk = speed{Read: 1 * ms, Write: 2 * ms, IOPS: 3000}

type disk struct {
	name, path string
	control    io.WriteCloser
}

func mountDisk(path string, sizeBytes int) *disk {
	image := path + ".image"
	set(image, "")
	fuse := os.NewFile(uintptr(must(unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0))), "fuse")
	defer fuse.Close()
	check(unix.Mount("disk", image, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=100000,user_id=0,group_id=0", fuse.Fd())))
	child := exec.Command("/proc/self/exe")
	child.Env, child.ExtraFiles, child.Stderr = []string{roleName + "=disk"}, []*os.File{fuse}, os.Stderr
	child.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // must outlive Ctrl-C, for the unmount
	d := &disk{path: path, control: must(child.StdinPipe())}
	check(child.Start())
	atExit(func() { d.control.Close(); child.Wait() })

	d.name = newLoopDevice()
	device, queue := "/dev/"+d.name, "/sys/block/"+d.name+"/queue/"
	run("losetup", "--direct-io=on", device, image)
	atExit(func() { exec.Command("losetup", "-d", device).Run() })
	set(queue+"write_cache", "write through") // a write is durable once it is answered
	set(queue+"max_sectors_kb", requestBytes>>10)
	set(queue+"read_ahead_kb", 128)
	set(queue+"scheduler", "none")
	run("mkfs.ext4", "-q", "-E", "nodiscard,lazy_journal_init=1", "-b4096", "-m0", device, fmt.Sprint(sizeBytes/4096))
	check(unix.Mount(device, path, "ext4", 0, "noinit_itable"))
	atExit(func() { d.limit(speed{}); unix.Unmount(path, 0) })
	return d
}

// newLoopDevice adds a device, so that no setting stays behind on one of the machine's.
func newLoopDevice() string {
	control := must(unix.Open("/dev/loop-control", unix.O_RDWR|unix.O_CLOEXEC, 0))
	number := 700
	for unix.IoctlSetInt(control, unix.LOOP_CTL_ADD, number) == unix.EEXIST {
		number++
	}
	atExit(func() {
		for try := 0; try < 50 && unix.IoctlSetInt(control, unix.LOOP_CTL_REMOVE, number) != nil; try++ {
			time.Sleep(100 * ms)
		}
	})
	return fmt.Sprint("loop", number)
}

func (d *disk) limit(to speed) { json.NewEncoder(d.control).Encode(to) }

// remount empties the cache, as the replacement of a pod does.
func (d *disk) remount() {
	check(unix.Unmount(d.path, 0))
	check(unix.Mount("/dev/"+d.name, d.path, "ext4", 0, "noinit_itable"))
}

// writtenBytes returns what the device has written so far.
func (d *disk) writtenBytes() int {
	run("sync", "--file-system", d.path)
	return must(strconv.Atoi(strings.Fields(string(must(os.ReadFile("/sys/block/" + d.name + "/stat"))))[6])) * 512
}

// serveDisk answers the kernel on descriptor 3, until its input of speeds ends. See fuse(4).
func serveDisk() {
	const (
		opForget, opGetattr, opOpen, opRead, opWrite, opStatfs = 2, 3, 14, 15, 16, 17
		opInit, opInterrupt                                    = 26, 36
		asyncRead, bigWrites, asyncDirect, maxPages            = 1, 1 << 5, 1 << 15, 1 << 22
		directIO, parallelWrites                               = 1, 1 << 6
	)
	var limits atomic.Pointer[speed]
	limits.Store(&speed{})
	go func() {
		for input := json.NewDecoder(os.Stdin); ; {
			var next speed
			if input.Decode(&next) != nil {
				os.Exit(0)
			}
			limits.Store(&next)
		}
	}()
	image := must(unix.Mmap(-1, 0, diskBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON|unix.MAP_NORESERVE))
	order := binary.LittleEndian
	pack := func(words ...uint32) []byte { return must(binary.Append(nil, order, words)) }
	request := make([]byte, 2*requestBytes)
	var busyUntil time.Time
	for {
		if _, err := unix.Read(3, request); err == unix.EINTR {
			continue
		} else if err != nil {
			return
		}
		op, id := order.Uint32(request[4:]), order.Uint64(request[8:])
		answer := func(errno unix.Errno, body []byte) {
			unix.Writev(3, [][]byte{order.AppendUint64(pack(uint32(16+len(body)), -uint32(errno)), id), body})
		}
		switch op {
		case opInit:
			flags := uint32(asyncRead | bigWrites | asyncDirect | maxPages)
			answer(0, pack(7, 31, 0, flags, 256<<16|256, requestBytes, 1, 256, 0, 0, 0, 0, 0, 0, 0, 0))
		case opGetattr:
			attributes := [26]uint32{0: 3600, 4: 1, 7: diskBytes >> 32, 19: unix.S_IFREG | 0o600, 20: 1}
			answer(0, pack(attributes[:]...))
		case opOpen:
			answer(0, pack(0, 0, directIO|parallelWrites, 0))
		case opStatfs:
			answer(0, make([]byte, 80))
		case opRead, opWrite:
			offset, size, limit := order.Uint64(request[48:]), order.Uint32(request[56:]), limits.Load()
			body, delay := image[offset:][:size], limit.Read
			if op == opWrite {
				copy(body, request[80:])
				body, delay = pack(size, 0), limit.Write
			}
			if limit.IOPS == 0 {
				answer(0, body)
				continue
			}
			now := time.Now()
			cost := max(second/time.Duration(limit.IOPS), time.Duration(size)*second/bytesPerS)
			busyUntil = now.Add(max(busyUntil.Sub(now), -burst) + cost)
			due := now.Add(max(busyUntil.Sub(now), 0) + delay)
			go func() { sleepUntil(due); answer(0, body) }()
		case opForget, opInterrupt:
		default:
			answer(unix.ENOSYS, nil)
		}
	}
}
