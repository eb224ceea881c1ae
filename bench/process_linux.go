package bench

import "syscall"

// dieWithParent makes the kernel kill a child when its parent ends, even if the parent got SIGKILL.
func dieWithParent(attr *syscall.SysProcAttr) { attr.Pdeathsig = syscall.SIGKILL }
