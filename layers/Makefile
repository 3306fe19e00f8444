# What `sam build` calls (BuildMethod: makefile), with ARTIFACTS_DIR set: no docker, and no Python of the runtime's
# version. sam runs this in a scratch copy of the layer's or the function's folder, but names this file by its own path,
# so the checkout is found from here. build.py says what is built.

# make's own functions would split a path that contains a space.
HERE := $(shell dirname "$(strip $(MAKEFILE_LIST))")
ANY_PYTHON := $(or $(shell cat "$(HERE)/../.tools/python" 2>/dev/null),python3)

build-%:
	@"$(ANY_PYTHON)" "$(HERE)/build.py" $* "$(ARTIFACTS_DIR)"
