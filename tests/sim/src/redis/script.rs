//! Runs scripts in Lua 5.1, as Redis does.

use std::cell::RefCell;
use std::collections::HashMap;

use mlua::{Function, Lua, Table, Value, Variadic};

use super::{Frame, Redis, format_number};

/// `redis.call`, and Redis's ban on undefined globals.
const PRELUDE: &str = r"
local pcall_command = ...
redis = {pcall = pcall_command, error_reply = function(text) return {err = text} end}
function redis.call(...)
  local reply = pcall_command(...)
  if type(reply) == 'table' and reply.err then
    error(reply)
  end
  return reply
end
local function undefined(_, name) error('the script uses the global ' .. name) end
setmetatable(_G, {__index = undefined, __newindex = undefined})
return function(script, keys, arguments)
  rawset(_G, 'KEYS', keys)
  rawset(_G, 'ARGV', arguments)
  local is_ok, reply = pcall(script)
  if not is_ok and type(reply) ~= 'table' then
    error(reply)
  end
  return reply
end
";

thread_local! {
    static INTERPRETER: RefCell<Interpreter> = Interpreter::new().expect("Lua starts").into();
}

/// Scripts keep no state in the interpreter, so all servers and histories of a thread share one.
struct Interpreter {
    lua: Lua,
    run: Function,
    /// The compiled scripts and their sources, by hash.
    scripts: HashMap<String, (Function, String)>,
}

impl Interpreter {
    fn new() -> mlua::Result<Self> {
        let lua = Lua::new();
        let pcall = lua.create_function(|lua, arguments: Variadic<Value>| {
            let words: Vec<String> = arguments.iter().map(to_word).collect();
            let mut redis = lua.app_data_mut::<Redis>().expect("a script is running");
            to_lua(lua, redis.run_command(&words))
        })?;
        let run = lua.load(PRELUDE).call(pcall)?;
        Ok(Interpreter { lua, run, scripts: HashMap::new() })
    }
}

/// Compiles a script, and returns its hash.
pub(super) fn load(source: &str) -> String {
    INTERPRETER.with_borrow_mut(|Interpreter { lua, scripts, .. }| {
        if let Some((hash, _)) = scripts.iter().find(|(_, (_, known))| known == source) {
            return hash.clone();
        }
        let hash = sha1_smol::Sha1::from(source).digest().to_string();
        let script = lua.load(source).set_name("script").into_function();
        scripts.insert(hash.clone(), (script.expect("the script compiles"), source.into()));
        hash
    })
}

/// Returns the source of a script that this thread has run.
pub fn source(hash: &str) -> Option<String> {
    INTERPRETER.with_borrow(|interpreter| Some(interpreter.scripts.get(hash)?.1.clone()))
}

/// Runs a loaded script. Panics if the script has a bug, unless a command has failed.
pub(super) fn run(redis: &mut Redis, hash: &str, keys: &[String], arguments: &[String]) -> Frame {
    INTERPRETER.with_borrow(|Interpreter { lua, run, scripts }| {
        lua.set_app_data(std::mem::take(redis));
        let list = |words: &[String]| lua.create_sequence_from(words.iter().map(String::as_str));
        let reply =
            list(keys).and_then(|keys| run.call((&scripts[hash].0, keys, list(arguments)?)));
        *redis = lua.remove_app_data().expect("the server was stored above");
        reply.and_then(from_lua).unwrap_or_else(|error| panic!("script: {error}"))
    })
}

fn to_word(value: &Value) -> String {
    match value {
        Value::String(text) => text.to_string_lossy(),
        Value::Integer(number) => number.to_string(),
        Value::Number(number) => format_number(*number),
        other => panic!("script: a command's argument is {other:?}"),
    }
}

fn to_lua(lua: &Lua, frame: Frame) -> mlua::Result<Value> {
    Ok(match frame {
        Frame::Nil => Value::Boolean(false),
        Frame::Integer(number) => Value::Number(number as f64),
        Frame::Text(text) => Value::String(lua.create_string(text)?),
        Frame::Status(text) => Value::Table(lua.create_table_from([("ok", text)])?),
        Frame::Error(text) => Value::Table(lua.create_table_from([("err", text)])?),
        Frame::Array(frames) | Frame::Push(frames) => {
            let values = frames.into_iter().map(|frame| to_lua(lua, frame));
            Value::Table(lua.create_sequence_from(values.collect::<mlua::Result<Vec<_>>>()?)?)
        }
    })
}

fn from_lua(value: Value) -> mlua::Result<Frame> {
    let array = |table: Table| -> mlua::Result<_> {
        table.sequence_values().map(|value| from_lua(value?)).collect()
    };
    Ok(match value {
        Value::Boolean(true) => Frame::Integer(1),
        Value::Integer(number) => Frame::Integer(number),
        Value::Number(number) => Frame::Integer(number as i64),
        Value::String(text) => Frame::Text(text.to_string_lossy()),
        Value::Table(table) => match table.raw_get("err")? {
            Some(error) => Frame::Error(error),
            None => Frame::Array(array(table)?),
        },
        _ => Frame::Nil,
    })
}
